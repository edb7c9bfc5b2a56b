//! Measures the core thread's pauses of apply while a snapshot is being taken.
//!
//! Pauses are measured in the thread's own processor time: the wall clock would also count the time that the system
//! gives to other threads and processes.

use std::time::Duration;

use crate::clock;

/// Measures, round by round, the time that a thread spends on work other than apply.
#[derive(Debug, Default)]
pub struct Pauses {
    /// The thread's processor time when the round began.
    begun: Duration,
    /// Processor time that this round spent applying entries.
    applied: Duration,
    /// The longest round, not counting apply, since the current snapshot began; `None` without a snapshot.
    longest: Option<Duration>,
}

impl Pauses {
    /// A round begins.
    pub fn begin_round(&mut self) {
        (self.begun, self.applied) = (clock::thread_time(), Duration::ZERO);
    }

    /// A round ends.
    pub fn end_round(&mut self) {
        if let Some(longest) = &mut self.longest {
            let paused = (clock::thread_time() - self.begun).saturating_sub(self.applied);
            *longest = paused.max(*longest);
        }
    }

    /// Runs `apply`, and excludes its time from the pause.
    pub fn applying(&mut self, apply: impl FnOnce()) {
        if self.longest.is_none() {
            return apply();
        }
        let begun = clock::thread_time();
        apply();
        self.applied += clock::thread_time() - begun;
    }

    /// A snapshot begins: the copy of the state was made in this round, which counts.
    pub fn snapshot_begun(&mut self) {
        self.longest = Some(Duration::ZERO);
    }

    /// Ends the measurement. Returns the longest pause, if a snapshot had begun.
    pub fn snapshot_ended(&mut self) -> Option<Duration> {
        self.longest.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn work(least: Duration) {
        let begun = clock::thread_time();
        while clock::thread_time() - begun < least {
            std::hint::spin_loop();
        }
    }

    #[test]
    fn what_is_applied_is_no_pause_and_what_is_slept_neither() {
        let long = Duration::from_millis(20);
        let mut pauses = Pauses::default();
        pauses.begin_round();
        pauses.snapshot_begun();
        pauses.applying(|| work(long));
        std::thread::sleep(long);
        pauses.end_round();
        let idle = pauses.snapshot_ended().unwrap_or_default();
        assert!(idle < long, "{idle:?}");

        pauses.begin_round();
        pauses.snapshot_begun();
        work(long);
        pauses.end_round();
        pauses.begin_round();
        pauses.end_round();
        let busy = pauses.snapshot_ended().unwrap_or_default();
        assert!(busy >= long, "{busy:?}");
        assert_eq!(pauses.snapshot_ended(), None);
    }
}
