//! A call that may never return, repeated on a thread of its own.

use std::{
    io,
    sync::mpsc::{self, Receiver, Sender},
    thread,
    time::{Duration, Instant},
};

const TICK: Duration = Duration::from_secs(1);

/// A repeated call, of which at most one is under way.
///
/// Time is counted in the ticks of the agent's loop, so it stands still while the agent is suspended or gets no CPU.
pub struct Probe<T> {
    requests: Sender<()>,
    answers: Receiver<T>,
    answer: T,
    interval: Duration,
    is_pending: bool,
    /// The pending call has been waited for in vain.
    is_late: bool,
    /// The time since the last call began.
    age: Duration,
}

impl<T: Send + 'static> Probe<T> {
    /// `answer` holds until the first call, which begins with the first tick, has returned.
    pub fn start(
        interval: Duration,
        answer: T,
        mut call: impl FnMut() -> T + Send + 'static,
    ) -> io::Result<Self> {
        let (requests, incoming) = mpsc::channel();
        let (outgoing, answers) = mpsc::channel();
        let serve = move || incoming.iter().all(|()| outgoing.send(call()).is_ok());
        thread::Builder::new()
            .name("health".to_owned())
            .spawn(serve)?;

        Ok(Self {
            requests,
            answers,
            answer,
            interval,
            is_pending: false,
            is_late: false,
            age: interval,
        })
    }

    /// The result of the last call that has returned.
    pub fn answer(&self) -> &T {
        &self.answer
    }

    /// Whether a call has been under way for longer than `timeout`.
    pub fn is_overdue(&self, timeout: Duration) -> bool {
        self.is_pending && self.age > timeout
    }

    /// Restarts the timeout of the call that is under way.
    pub fn excuse(&mut self) {
        if self.is_pending {
            self.age = Duration::ZERO;
        }
    }

    /// Lets a second pass.
    pub fn tick(&mut self) {
        self.age += TICK;
        if self.age >= self.interval {
            self.begin();
        } else {
            self.collect(Duration::ZERO);
        }
    }

    /// Makes a call and waits for it until `deadline`. No call is waited for twice.
    pub fn refresh(&mut self, deadline: Instant) {
        // A pending call may have looked before what is in question happened.
        self.wait(deadline);
        self.begin();
        self.wait(deadline);
    }

    /// Begins a call unless one is under way.
    pub fn begin(&mut self) {
        self.collect(Duration::ZERO);
        if self.is_pending {
            return;
        }

        self.age = Duration::ZERO;
        self.is_pending = self.requests.send(()).is_ok();
    }

    fn wait(&mut self, deadline: Instant) {
        if self.is_pending && !self.is_late {
            self.is_late = true;
            self.collect(deadline.saturating_duration_since(Instant::now()));
        }
    }

    fn collect(&mut self, wait: Duration) {
        if let Ok(answer) = self.answers.recv_timeout(wait) {
            self.answer = answer;
            self.is_pending = false;
            self.is_late = false;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_call_is_overdue_after_enough_ticks_without_an_excuse_until_it_returns() {
        let (release, released) = mpsc::channel();
        let mut probe = Probe::start(TICK, None, move || released.recv().ok()).unwrap();
        let timeout = 2 * TICK;

        for _ in 0..10 {
            probe.tick();
            assert!(!probe.is_overdue(timeout));
            probe.excuse();
        }

        (0..3).for_each(|_| probe.tick());
        assert!(probe.is_overdue(timeout));

        release.send(7).unwrap();
        probe.collect(60 * TICK);
        assert!(!probe.is_overdue(timeout));
        assert_eq!(*probe.answer(), Some(7));
    }
}
