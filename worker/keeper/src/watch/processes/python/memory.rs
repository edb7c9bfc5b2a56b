//! Makes py-spy read the memory that the keeper has opened.
//!
//! py-spy calls `process_vm_readv`, and takes no other source. Under Yama's default rule, as on Ubuntu, the kernel refuses that call to
//! the reader, which is neither an ancestor of the process nor privileged. The function here therefore takes the place of the C
//! library's when the worker is linked. Nothing else in the worker calls it. The reader's seal refuses the system call, so
//! every test of stacks fails if the replacement is lost.
#![allow(unsafe_code)]

use libc::{c_int, c_ulong, iovec, off_t, pid_t, ssize_t};

/// Reads one range from standard input, which is the process's `/proc/PID/mem`.
///
/// # Safety
///
/// As for the C library's function, with exactly one range in `remote`.
#[unsafe(no_mangle)]
unsafe extern "C" fn process_vm_readv(
    _pid: pid_t,
    local: *const iovec,
    local_count: c_ulong,
    remote: *const iovec,
    remote_count: c_ulong,
    _flags: c_ulong,
) -> ssize_t {
    assert_eq!(remote_count, 1, "py-spy reads one range at a time");

    // SAFETY: the caller passes valid lists, and buffers that may be written.
    unsafe {
        let address = (*remote).iov_base.addr() as off_t;
        libc::preadv(libc::STDIN_FILENO, local, local_count as c_int, address)
    }
}
