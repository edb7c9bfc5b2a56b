//! The history's counts for the metrics.

use std::sync::atomic::{AtomicU64, Ordering};

/// The numbers of all segments and of the segments on this disk.
#[derive(Debug, Default)]
pub struct Counts {
    segments: AtomicU64,
    held: AtomicU64,
}

impl Counts {
    /// Segments that this coordinator should have.
    pub fn segments(&self) -> u64 {
        self.segments.load(Ordering::Relaxed)
    }

    /// Segments that are on this coordinator's disk.
    pub fn held(&self) -> u64 {
        self.held.load(Ordering::Relaxed)
    }

    pub(crate) fn set(&self, segments: u64, held: u64) {
        self.segments.store(segments, Ordering::Relaxed);
        self.held.store(held, Ordering::Relaxed);
    }
}
