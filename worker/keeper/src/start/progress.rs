//! The progress of one spawn. The thread that makes the process may block at any time, so it shares this with the others.

use std::sync::atomic::{AtomicBool, AtomicI32, Ordering::SeqCst};

use crate::system::process;

/// A spawn under way.
#[derive(Debug, Default)]
pub(crate) struct SpawnProgress {
    /// Unique among this keeper's spawns.
    pub number: u64,
    /// 0 until there is a process.
    child: AtomicI32,
    is_aborted: AtomicBool,
    is_excused: AtomicBool,
}

impl SpawnProgress {
    pub fn new(number: u64) -> Self {
        Self {
            number,
            ..Self::default()
        }
    }

    /// The new process. It isn't reaped until the spawn has ended.
    pub fn child(&self) -> Option<i32> {
        Some(self.child.load(SeqCst)).filter(|pid| *pid != 0)
    }

    /// Claims or releases a process that exists already. To be called under the table's lock.
    pub fn set_child(&self, pid: Option<i32>) {
        self.child.store(pid.unwrap_or(0), SeqCst);
    }

    /// The place to which `CLONE_PARENT_SETTID` writes the id of a new process, before that process runs.
    pub fn child_pointer(&self) -> *mut i32 {
        self.child.as_ptr()
    }

    /// Ends the spawn's waits, and kills its process. To be called under the table's lock, and repeated, because the process
    /// may be made just afterwards.
    pub fn abort(&self) {
        self.is_aborted.store(true, SeqCst);
        if let Some(pid) = self.child() {
            process::signal(pid, libc::SIGKILL);
        }
    }

    pub fn is_aborted(&self) -> bool {
        self.is_aborted.load(SeqCst)
    }

    /// Runs a bounded wait for which the task is not to blame, and which uses none of its time limit.
    pub fn excuse<T>(&self, wait: impl FnOnce() -> T) -> T {
        self.is_excused.store(true, SeqCst);
        let result = wait();
        self.is_excused.store(false, SeqCst);
        result
    }

    pub fn is_excused(&self) -> bool {
        self.is_excused.load(SeqCst)
    }
}
