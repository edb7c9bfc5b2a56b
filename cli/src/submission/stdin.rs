//! Whether somebody gave this command an input that no task will see.

use std::{fs, io, os::unix::fs::FileTypeExt, os::unix::fs::MetadataExt};

/// Whether bytes wait in our standard input that are meant for us: a file with content, or a pipe with something in it.
/// Never waits. An input that is our parent's too is the parent's to read: a script's, or that of a loop in a shell.
pub fn is_given() -> bool {
    let Ok(own) = fs::metadata("/proc/self/fd/0") else {
        return false;
    };
    let parents = format!("/proc/{}/fd/0", std::os::unix::process::parent_id());
    if fs::metadata(parents)
        .is_ok_and(|theirs| (theirs.dev(), theirs.ino()) == (own.dev(), own.ino()))
    {
        return false;
    }
    let kind = own.file_type();
    let waits = || rustix::io::ioctl_fionread(io::stdin()).is_ok_and(|bytes| bytes > 0);
    if kind.is_file() {
        own.len() > 0
    } else {
        (kind.is_fifo() || kind.is_socket()) && waits()
    }
}
