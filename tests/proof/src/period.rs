//! The time during which faults and clients run.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

/// It ends after its length, or as soon as any part of the run fails.
pub struct Period {
    start: Instant,
    length: Duration,
    has_failed: AtomicBool,
}

impl Period {
    pub fn start(length: Duration) -> Self {
        Self {
            start: Instant::now(),
            length,
            has_failed: AtomicBool::new(false),
        }
    }

    pub fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    pub fn lasts(&self) -> bool {
        self.elapsed() < self.length && !self.has_failed.load(Ordering::Relaxed)
    }

    /// Passes on a part's result, and ends the period if it is an error.
    pub fn watch<T>(&self, result: anyhow::Result<T>) -> anyhow::Result<T> {
        result.inspect_err(|_| self.has_failed.store(true, Ordering::Relaxed))
    }
}
