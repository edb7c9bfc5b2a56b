//! Samples of what a task's threads wait for: a CPU or a disk.

use std::fs;

/// The most threads of a task that one sample reads.
const MAX_THREADS: usize = 512;
/// Fewer samples say little about a disk. They take over a second, and up to 15 on a crowded worker.
const MIN_SAMPLES: u64 = 5;

/// The sums over the samples of a task.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Waits {
    /// Threads that ran or waited for a CPU. A throttled thread is among them.
    pub runnable_threads: u64,
    /// Samples in which a thread waited uninterruptibly, and none was runnable.
    pub disk_samples: u64,
    pub samples: u64,
}

impl Waits {
    /// One sample of these processes.
    pub fn sample(pids: impl Iterator<Item = i32>) -> Self {
        let directories = pids.filter_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).ok());
        let threads = directories.flatten().flatten().take(MAX_THREADS);
        let states: Vec<char> = threads
            .filter_map(|thread| state_of(&thread.path().to_string_lossy()))
            .collect();

        let runnable_threads = states.iter().filter(|state| **state == 'R').count() as u64;
        Self {
            runnable_threads,
            disk_samples: u64::from(runnable_threads == 0 && states.contains(&'D')),
            samples: 1,
        }
    }

    pub fn include(&mut self, other: Self) {
        self.runnable_threads += other.runnable_threads;
        self.disk_samples += other.disk_samples;
        self.samples += other.samples;
    }

    pub fn disk_percent(self) -> u32 {
        if self.samples < MIN_SAMPLES {
            return 0;
        }
        self.mean(self.disk_samples * 100)
    }

    /// One sample is enough: an overloaded worker takes few, and without this figure its tasks would seem idle.
    pub fn runnable_milli(self) -> u32 {
        self.mean(self.runnable_threads * 1_000)
    }

    fn mean(self, sum: u64) -> u32 {
        (sum / self.samples.max(1)) as u32
    }
}

/// The letter of the state of the thread with this directory in `/proc`.
pub(crate) fn state_of(thread: &str) -> Option<char> {
    let stat = fs::read(format!("{thread}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let (_, fields) = stat.rsplit_once(')')?;
    fields.trim_start().chars().next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_samples_itself_is_runnable() {
        let mut waits = Waits::default();
        assert_eq!(waits.runnable_milli(), 0);

        waits.include(Waits::sample([std::process::id() as i32].into_iter()));

        assert!(waits.runnable_milli() >= 1_000, "{waits:?}");
        assert_eq!(waits.disk_percent(), 0);
    }
}
