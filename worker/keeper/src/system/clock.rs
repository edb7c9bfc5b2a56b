//! The two clocks: one for durations and deadlines, one for people.

use rustix::time::{ClockId, clock_gettime};
use worker_core::keeper::Now;

/// Milliseconds of `CLOCK_BOOTTIME`: never set, and counting while the machine is suspended.
pub fn boottime_ms() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    u64::try_from(now.tv_sec).unwrap_or(0) * 1_000
        + u64::try_from(now.tv_nsec).unwrap_or(0) / 1_000_000
}

/// Reads both clocks.
pub(crate) fn now() -> Now {
    let wall = clock_gettime(ClockId::Realtime);
    Now {
        boot_ms: boottime_ms(),
        wall_ms: wall.tv_sec * 1_000 + wall.tv_nsec / 1_000_000,
    }
}
