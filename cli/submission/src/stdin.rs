//! Whether somebody gave this command an input that no task will see.

use std::{
    fs::{self, Metadata},
    io,
    os::unix::fs::{FileTypeExt, MetadataExt},
};

/// Whether standard input has bytes that are meant for this command: it is a file with content, or a pipe with something
/// in it. Never waits.
pub fn is_given() -> bool {
    let Ok(stdin) = fs::metadata("/proc/self/fd/0") else {
        return false;
    };
    if is_shared_with_parent(&stdin) {
        return false;
    }

    let kind = stdin.file_type();
    if kind.is_file() {
        return stdin.len() > 0;
    }

    let is_stream = kind.is_fifo() || kind.is_socket();
    is_stream && rustix::io::ioctl_fionread(io::stdin()).is_ok_and(|unread| unread > 0)
}

/// An input that the parent process has too is the parent's to read: a script's, or that of a loop in a shell.
fn is_shared_with_parent(stdin: &Metadata) -> bool {
    let path = format!("/proc/{}/fd/0", std::os::unix::process::parent_id());
    fs::metadata(path)
        .is_ok_and(|parents| parents.dev() == stdin.dev() && parents.ino() == stdin.ino())
}
