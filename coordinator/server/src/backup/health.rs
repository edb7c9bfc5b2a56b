//! Whether backups keep up with the state, for metrics and `doctor`.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use super::Manifest;
use crate::clock;

/// Backups are overdue after this many intervals. By then every coordinator has had its turn.
const OVERDUE_INTERVALS: u32 = 3;

/// One coordinator's view of the backups.
#[derive(Debug, Default)]
pub struct BackupHealth {
    /// The [`clock::boot_ms`] since which changes have been waiting for a backup; 0 if none are.
    waiting_since_ms: AtomicU64,
    newest_time_s: AtomicU64,
    failures: AtomicU64,
}

impl BackupHealth {
    /// How long changes have been waiting for a backup. An idle grid makes no backups, and needs none.
    pub fn age(&self) -> Option<Duration> {
        let since_ms = self.waiting_since_ms.load(Ordering::Relaxed);
        (since_ms != 0).then(|| Duration::from_millis(clock::boot_ms().saturating_sub(since_ms)))
    }

    /// Whether changes have been waiting for much longer than `interval`.
    pub fn is_overdue(&self, interval: Duration) -> bool {
        self.age()
            .is_some_and(|age| age > interval * OVERDUE_INTERVALS)
    }

    /// The creation time of the newest known backup, in seconds since the Unix epoch; 0 if none is known.
    pub fn newest_time_s(&self) -> u64 {
        self.newest_time_s.load(Ordering::Relaxed)
    }

    /// The number of tries to make a backup that have failed since the process started.
    pub fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    /// Counts a failed try.
    pub fn failed(&self) {
        self.failures.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that the state has changes that no backup has.
    pub(super) fn changed(&self) {
        let _ = self.waiting_since_ms.compare_exchange(
            0,
            clock::boot_ms(),
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
    }

    /// Records a new backup.
    pub fn saved(&self, backup: &Manifest) {
        self.newest_time_s
            .store(backup.time_s.max(0) as u64, Ordering::Relaxed);
        self.waiting_since_ms.store(0, Ordering::Relaxed);
    }
}
