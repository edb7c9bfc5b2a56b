//! The keeper's inherited file descriptors, and its limit on open files.
#![allow(unsafe_code)]

use std::{fs::File, io, os::fd::AsRawFd, sync::OnceLock};

/// Podman's limit on open files. A far higher one stalls programs that close every possible descriptor.
const MAX_FILES_IN_IMAGE: libc::rlim_t = 1 << 20;

static LIMIT: OnceLock<libc::rlimit> = OnceLock::new();

/// Marks all descriptors above 2 close-on-exec, so that tasks don't inherit them.
pub(crate) fn keep_from_programs() {
    // SAFETY: only marks the descriptors.
    unsafe {
        libc::syscall(
            libc::SYS_close_range,
            3,
            libc::c_uint::MAX,
            libc::CLOSE_RANGE_CLOEXEC,
        )
    };
}

/// Makes the standard input read nothing, here and in every process made from now on.
pub(crate) fn empty_stdin() -> io::Result<()> {
    let null = File::open("/dev/null")?;
    // SAFETY: two open descriptors; the standard library treats 0 as any other.
    match unsafe { libc::dup2(null.as_raw_fd(), libc::STDIN_FILENO) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// Allows this process as many descriptors as it may have: a task takes four. Tasks get [`limit`], what was allowed
/// before: programs that use `select` or close everything up to the limit count on a low one.
/// `before_upgrade` is that limit, if an earlier program of this process has raised it already.
pub(crate) fn raise_limit(before_upgrade: Option<u64>) {
    // SAFETY: plain data for which zeroes are valid, valid for reading and writing. Where it fails, the limit stays.
    unsafe {
        let mut limit: libc::rlimit = std::mem::zeroed();
        if libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) == 0 {
            let _ = LIMIT.set(libc::rlimit {
                rlim_cur: before_upgrade.unwrap_or(limit.rlim_cur),
                ..limit
            });
            limit.rlim_cur = limit.rlim_max;
            libc::setrlimit(libc::RLIMIT_NOFILE, &limit);
        }
    }
}

/// The original limit on open files, which tasks get; `None` before [`raise_limit`].
pub(crate) fn limit() -> Option<&'static libc::rlimit> {
    LIMIT.get()
}

/// Like [`limit`], for a task in an image. Container runtimes raise the soft limit to the hard one.
pub(crate) fn limit_in_image() -> Option<libc::rlimit> {
    let original = limit()?;
    let raised = original.rlim_max.min(MAX_FILES_IN_IMAGE);
    Some(libc::rlimit {
        rlim_cur: raised.max(original.rlim_cur),
        rlim_max: original.rlim_max,
    })
}
