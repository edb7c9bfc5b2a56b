//! Whether the tasks' disk has space for the files of more than one task for each slot.
//!
//! Few jobs declare what they write. It is estimated as the space that the disk has lost since the worker was last idle,
//! apart from what has gone into the cache.

/// The disk is tight unless its free space is this multiple of what tasks hold. They hold half of their peak on average,
/// and trailing uploads can double that.
const FREE_FACTOR: u64 = 4;
/// The time after the last task from which its files are taken to be deleted.
const IDLE_AFTER_MS: u64 = 5_000;

/// One look at the tasks' disk.
#[derive(Debug, Clone, Copy)]
pub struct DiskUse {
    pub free_bytes: u64,
    pub cached_bytes: u64,
    /// Whether an attempt that was started still has its directory.
    pub has_started_attempts: bool,
}

/// What earlier looks have shown.
#[derive(Debug, Default)]
pub struct Headroom {
    /// The free and cached bytes without any task's files.
    idle_bytes: u64,
    busy_until_ms: u64,
}

impl Headroom {
    /// Takes note of a look, and returns whether the disk is tight.
    pub fn is_tight(&mut self, disk: DiskUse, now_ms: u64) -> bool {
        if disk.has_started_attempts {
            self.busy_until_ms = now_ms + IDLE_AFTER_MS;
        }

        let available_bytes = disk.free_bytes.saturating_add(disk.cached_bytes);
        if now_ms >= self.busy_until_ms || available_bytes > self.idle_bytes {
            self.idle_bytes = available_bytes;
        }

        let held_bytes = self.idle_bytes - available_bytes;
        held_bytes > disk.free_bytes / FREE_FACTOR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_tasks_write_makes_a_disk_tight() {
        let mut headroom = Headroom::default();

        for (case, second, free_bytes, cached_bytes, has_started_attempts, is_tight) in [
            ("an idle worker", 0, 100, 0, false, false),
            ("a large image", 1, 60, 0, false, false),
            ("cached inputs", 2, 40, 20, true, false),
            ("small outputs", 3, 35, 20, true, false),
            ("large outputs", 4, 25, 20, true, true),
            ("files that are being deleted", 5, 25, 20, false, true),
            ("files of others", 9, 25, 20, false, false),
        ] {
            let disk = DiskUse {
                free_bytes,
                cached_bytes,
                has_started_attempts,
            };
            assert_eq!(headroom.is_tight(disk, second * 1_000), is_tight, "{case}");
        }
    }
}
