//! A thread that keeps asking the driver about the cards.

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{self, Receiver, RecvTimeoutError, Sender},
    },
    thread,
    time::{Duration, Instant},
};

use super::{
    Inventory,
    smi::{Row, Smi},
};

/// The interval between queries while a task has a GPU, or after a bad answer.
pub(super) const BUSY_INTERVAL: Duration = Duration::from_secs(5);
/// The interval otherwise.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// The result of one query.
#[derive(Debug)]
pub struct Reading {
    pub inventory: Inventory,
    /// Empty if the query has failed.
    pub rows: Vec<Row>,
    pub began: Instant,
    /// The answer was bad, and the next one decides whether that is a fault.
    pub is_doubtful: bool,
}

/// Passes readings to `report` until it returns false. `is_busy` says whether a task has a GPU. A message to the returned
/// sender asks for a reading now.
pub fn start(
    state_dir: PathBuf,
    mut inventory: Inventory,
    is_busy: Arc<AtomicBool>,
    report: impl Fn(Reading) -> bool + Send + 'static,
) -> io::Result<Sender<()>> {
    let (asker, requests) = mpsc::channel();
    let watch = move || {
        let mut smi = Smi::new();
        let mut was_bad = !inventory.fault.is_empty();

        loop {
            requests.try_iter().for_each(drop);
            let began = Instant::now();
            let before = inventory.clone();
            let answer = smi.query();
            inventory.learn(&mut smi, &answer);
            let problem = inventory.fault_in(&answer);
            was_bad = judge(&mut inventory.fault, problem, was_bad);
            if inventory != before {
                inventory.store(&state_dir);
            }

            let reading = Reading {
                inventory: inventory.clone(),
                rows: answer.unwrap_or_default(),
                began,
                is_doubtful: was_bad && inventory.fault.is_empty(),
            };
            if !report(reading) {
                return;
            }

            if was_bad {
                thread::sleep(BUSY_INTERVAL);
            } else {
                pause(&requests, &is_busy);
            }
        }
    };

    thread::Builder::new()
        .name("gpus".to_owned())
        .spawn(watch)?;
    Ok(asker)
}

/// Two bad answers in a row are a fault, and a good one clears it. Returns whether this one is bad.
fn judge(fault: &mut String, problem: Option<String>, was_bad: bool) -> bool {
    let Some(problem) = problem else {
        fault.clear();
        return false;
    };

    if was_bad {
        *fault = problem;
    }
    true
}

/// Waits until the next query is due or asked for.
fn pause(requests: &Receiver<()>, is_busy: &AtomicBool) {
    let since = Instant::now();

    while requests.recv_timeout(BUSY_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        if is_busy.load(Ordering::Relaxed) || since.elapsed() >= IDLE_INTERVAL {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_bad_answers_in_a_row_are_a_fault_and_a_good_one_clears_it() {
        let mut fault = String::new();
        let mut was_bad = false;

        for (problem, expected) in [
            (Some("silent"), ""),
            (None, ""),
            (Some("silent"), ""),
            (Some("lost"), "lost"),
            (None, ""),
        ] {
            was_bad = judge(&mut fault, problem.map(str::to_owned), was_bad);
            assert_eq!(fault, expected);
        }
    }
}
