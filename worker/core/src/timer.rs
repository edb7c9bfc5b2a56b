//! The entries of the core's and the keeper's queues of timers.

use crate::Key;

/// The time at which something is due for an attempt. Timers are ordered by time, then by attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Timer {
    pub(crate) due_ms: u64,
    pub(crate) key: Key,
}

impl Timer {
    pub(crate) fn is_due(self, now_ms: u64) -> bool {
        self.due_ms <= now_ms
    }
}

/// The earliest of the times that are set.
pub(crate) fn earliest<const N: usize>(times_ms: [Option<u64>; N]) -> Option<u64> {
    times_ms.into_iter().flatten().min()
}
