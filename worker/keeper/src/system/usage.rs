//! The resource usage of a task's processes. The kernel reports it only to the process that reaps one, so the keeper adds up
//! the main process, the commands from other nodes and the orphans.

use std::ops::Add;

/// The usage of processes that have ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// User and system time, in microseconds.
    pub cpu_us: u64,
    /// The peak of the largest process.
    pub max_memory_kib: u64,
}

impl Usage {
    pub fn of(usage: &libc::rusage) -> Usage {
        let micros = |time: libc::timeval| time.tv_sec as u64 * 1_000_000 + time.tv_usec as u64;
        Usage {
            cpu_us: micros(usage.ru_utime) + micros(usage.ru_stime),
            max_memory_kib: usage.ru_maxrss as u64,
        }
    }

    pub fn cpu_ms(self) -> u64 {
        self.cpu_us.div_ceil(1_000)
    }
}

impl Add for Usage {
    type Output = Usage;

    fn add(self, other: Usage) -> Usage {
        Usage {
            cpu_us: self.cpu_us.saturating_add(other.cpu_us),
            max_memory_kib: self.max_memory_kib.max(other.max_memory_kib),
        }
    }
}
