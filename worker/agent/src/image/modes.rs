//! The modes of an image's files in the store.
//!
//! *Invariant*: a task reaches a file of the store only through overlayfs or a read-only mount, unless the file
//! [`is_shareable`]. No file has a setuid or setgid bit.

use std::{fs, sync::LazyLock};

const PERMISSIONS: u32 = 0o777;
const STICKY: u32 = 0o1000;
const SETGID: u32 = 0o2000;

/// Whether the agent is root only in a user namespace, as under `unshare -r`.
static IS_ROOTLESS: LazyLock<bool> = LazyLock::new(|| {
    fs::read_to_string("/proc/self/uid_map")
        .is_ok_and(|map| !map.split_whitespace().take(2).eq(["0", "0"]))
});

/// The modes that a root has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Modes {
    /// The image's own, for a task that will own the files.
    Exact,
    /// Open to all users, for tasks that share the root read-only and own nothing in it.
    Readable,
}

impl Modes {
    /// The mode of a directory in a root, given its mode in a layer.
    pub fn of_directory(self, mode: u32) -> u32 {
        match self {
            Self::Readable => 0o755,
            // The namespace's owner must be able to delete the state directory from outside.
            Self::Exact if *IS_ROOTLESS => mode | 0o700,
            Self::Exact => mode,
        }
    }

    /// The mode of a regular file in a root, given its mode in a layer.
    pub fn of_file(self, mode: u32) -> u32 {
        match self {
            Self::Exact => mode,
            Self::Readable if is_shareable(mode) => mode,
            Self::Readable if mode & 0o100 != 0 => 0o755,
            Self::Readable => 0o644,
        }
    }
}

/// The mode that a layer keeps of an archive's entry other than a directory.
pub fn stored(mode: u32) -> u32 {
    // The task's user owns every file, so the owner needs all rights that any user has under a container runtime.
    let of_anyone = ((mode << 3) | (mode << 6)) & 0o700;
    (mode & PERMISSIONS) | of_anyone
}

/// The mode that a layer keeps of a directory.
pub fn stored_directory(mode: u32) -> u32 {
    stored(mode) | (mode & (STICKY | SETGID))
}

/// Whether a user who doesn't own a file can read and execute it as its owner does, and can't change it.
pub fn is_shareable(mode: u32) -> bool {
    let is_readable = mode & 0o004 != 0;
    let is_writable = mode & 0o022 != 0;
    let only_owner_executes = mode & 0o101 == 0o100;
    is_readable && !is_writable && !only_owner_executes
}
