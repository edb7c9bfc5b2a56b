//! The clocks: read here, and handed to the core as numbers.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

/// The last second that RFC 3339 can express. Workers report times, and may report any.
pub const LAST_SECOND: i64 = 253_402_300_799;

/// Milliseconds since boot, including time in suspend, so that a suspend can't extend a lease.
pub fn boot_ms() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    now.tv_sec as u64 * 1_000 + now.tv_nsec as u64 / 1_000_000
}

/// Milliseconds since the Unix epoch; for people alone.
pub fn wall_ms() -> i64 {
    wall_ns() as i64 / 1_000_000
}

/// Nanoseconds since the Unix epoch.
pub fn wall_ns() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_nanos() as u64)
}

/// Processor time of the calling thread.
pub fn thread_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
