//! Landlock closes what a read-only root leaves open: named pipes, file systems that the machine mounts later, and abstract
//! Unix sockets. The numbers are those of linux/landlock.h.
#![allow(unsafe_code)]

use std::{
    fs::File,
    io,
    os::{
        fd::{AsRawFd, FromRawFd, OwnedFd},
        unix::fs::OpenOptionsExt,
    },
};

use super::checked;

const ASK_VERSION: u32 = 1;
const RULE_PATH_BENEATH: u32 = 1;
const WRITE_FILE: u64 = 1 << 1;
/// `REMOVE_DIR` to `REFER`: all ways to remove, make, link or rename an entry of a folder.
const CHANGE_FOLDER: u64 = (1 << 14) - (1 << 4);
/// Since version 3.
const TRUNCATE: u64 = 1 << 14;
/// Since version 6.
const SCOPE_ABSTRACT_SOCKETS: u64 = 1;

#[repr(C, packed)]
struct PathBeneath {
    allowed: u64,
    parent: i32,
}

/// The kernel's version of Landlock, if it can be used: version 1 forbids every rename from one folder to another.
pub(super) fn version() -> Option<i32> {
    // SAFETY: no attributes are read when the version is asked for.
    let version = unsafe { libc::syscall(libc::SYS_landlock_create_ruleset, 0usize, 0usize, ASK_VERSION) };
    checked(version).ok().filter(|version| *version >= 2)
}

/// Lets the calling thread and its children write below these paths alone. Does nothing without Landlock.
pub(super) fn restrict<'a>(writable: impl Iterator<Item = &'a str>) -> io::Result<()> {
    let Some(version) = version() else { return Ok(()) };
    let of_files = WRITE_FILE | if version >= 3 { TRUNCATE } else { 0 };
    let handled = [of_files | CHANGE_FOLDER, 0, if version >= 6 { SCOPE_ABSTRACT_SOCKETS } else { 0 }];
    // SAFETY: `handled` has the layout of `struct landlock_ruleset_attr`; the result is a new descriptor.
    let rules = unsafe {
        let made = libc::syscall(libc::SYS_landlock_create_ruleset, &handled, size_of_val(&handled), 0);
        OwnedFd::from_raw_fd(checked(made)?)
    };
    for path in writable {
        let place = match File::options().read(true).custom_flags(libc::O_PATH).open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?,
        };
        let allowed = of_files | if place.metadata()?.is_dir() { CHANGE_FOLDER } else { 0 };
        let rule = PathBeneath { allowed, parent: place.as_raw_fd() };
        // SAFETY: open descriptors, and a rule of the kind that is named.
        checked(unsafe { libc::syscall(libc::SYS_landlock_add_rule, rules.as_raw_fd(), RULE_PATH_BENEATH, &rule, 0) })?;
    }
    // SAFETY: an open descriptor.
    checked(unsafe { libc::syscall(libc::SYS_landlock_restrict_self, rules.as_raw_fd(), 0) }).map(drop)
}
