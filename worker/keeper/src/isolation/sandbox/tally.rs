//! The usage of the orphans that a sandbox's init has reaped, in a memory file that it shares with the keeper.
//!
//! The init adds an orphan before it reaps it, and the keeper takes the sum when the init has no children, so no lock is needed.

use std::os::fd::{AsFd, BorrowedFd};

use rustix::{
    fs::ftruncate,
    io::{pread, pwrite},
};

use crate::system::usage::Usage;

/// Adds to the sum. This makes only system calls, as the init must.
pub(super) fn add(file: BorrowedFd<'_>, usage: Usage) {
    let Usage {
        cpu_us,
        max_memory_kib,
    } = read(file) + usage;
    let _ = pwrite(
        file,
        [cpu_us, max_memory_kib]
            .map(u64::to_le_bytes)
            .as_flattened(),
        0,
    );
}

/// Returns the sum, and resets it for the sandbox's next task.
pub(super) fn take(file: impl AsFd) -> Usage {
    let usage = read(file.as_fd());
    if usage != Usage::default() {
        let _ = ftruncate(file, 0);
    }
    usage
}

/// The keeper may be of another release than the init, so this layout must not change.
fn read(file: BorrowedFd<'_>) -> Usage {
    let mut words = [[0_u8; 8]; 2];
    let _ = pread(file, words.as_flattened_mut(), 0);
    let [cpu_us, max_memory_kib] = words.map(u64::from_le_bytes);
    Usage {
        cpu_us,
        max_memory_kib,
    }
}
