//! The system calls on processes that nothing safe wraps.

use std::{io, mem, ptr};

use rustix::process::{Pid, test_kill_process};

use crate::system::usage::Usage;

/// The exit status and resource usage of a reaped process.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reaped {
    pub exit_code: i32,
    /// The signal that ended the process; 0: it exited by itself.
    pub signal: i32,
    pub cpu_ms: u64,
    pub max_memory_kib: u64,
}

impl Reaped {
    pub fn usage(self) -> Usage {
        Usage {
            cpu_us: self.cpu_ms.saturating_mul(1_000),
            max_memory_kib: self.max_memory_kib,
        }
    }

    /// Adds the usage of other processes of the same task.
    pub fn include(&mut self, others: Usage) {
        let all = self.usage() + others;
        self.cpu_ms = all.cpu_ms();
        self.max_memory_kib = all.max_memory_kib;
    }
}

/// The id of a child that has ended, without reaping it: until [`reap`] the id is not reused. None: all live, or there
/// is none.
pub(crate) fn ended_child() -> Option<i32> {
    wait_for(libc::P_ALL, 0, 0).filter(|pid| *pid != 0)
}

/// A child that was stopped by a signal; each stop is reported once.
#[allow(unsafe_code)]
pub(crate) fn stopped_child() -> Option<i32> {
    // SAFETY: as in `wait_for`.
    unsafe {
        let mut found: libc::siginfo_t = mem::zeroed();
        let stopped = libc::waitid(libc::P_ALL, 0, &mut found, libc::WSTOPPED | libc::WNOHANG) == 0;
        Some(found.si_pid()).filter(|pid| stopped && *pid != 0)
    }
}

/// Waits until this thread has taken a `SIGCHLD`, which must be blocked in every thread.
#[allow(unsafe_code)]
pub(crate) fn await_child_signal() {
    // SAFETY: the set is initialised by sigemptyset, and the details of the signal are optional.
    unsafe {
        let mut child = mem::MaybeUninit::uninit();
        libc::sigemptyset(child.as_mut_ptr());
        libc::sigaddset(child.as_mut_ptr(), libc::SIGCHLD);
        // The call is interrupted when another thread takes the signal first.
        while libc::sigwaitinfo(child.as_ptr(), ptr::null_mut()) != libc::SIGCHLD {}
    }
}

/// Ends one thread's [`await_child_signal`], or else the next one to begin.
#[allow(unsafe_code)]
pub(crate) fn raise_child_signal() {
    // SAFETY: plain numbers. Every thread may signal its own process, whatever its user.
    unsafe { libc::kill(libc::getpid(), libc::SIGCHLD) };
}

/// Whether this very thread is the parent of that process, or was made so by `CLONE_PARENT`.
pub(crate) fn is_child_of_this_thread(pid: i32) -> bool {
    pid > 1 && wait_for(libc::P_PID, pid as libc::id_t, libc::__WNOTHREAD).is_some()
}

/// The child among these that has ended; 0: all live. None: there are no such children.
#[allow(unsafe_code)]
fn wait_for(kind: libc::idtype_t, id: libc::id_t, options: i32) -> Option<i32> {
    // SAFETY: siginfo_t is plain data for which zeroes are a valid value, and `found` is valid for writing; with WNOHANG
    // the process id stays 0 when there is nothing to report.
    unsafe {
        let mut found: libc::siginfo_t = mem::zeroed();
        let options = libc::WEXITED | libc::WNOWAIT | libc::WNOHANG | options;
        (libc::waitid(kind, id, &mut found, options) == 0).then(|| found.si_pid())
    }
}

/// Whether the child has ended and waits to be reaped.
pub(crate) fn has_ended(pid: i32) -> bool {
    wait_for(libc::P_PID, pid as libc::id_t, 0) == Some(pid)
}

/// Reaps a child that has ended. From here on its id may be anyone's.
#[allow(unsafe_code)]
pub(crate) fn reap(pid: i32) -> io::Result<Reaped> {
    let mut status = 0;
    // SAFETY: rusage is plain data; both pointers are valid for writing.
    let (reaped, usage) = unsafe {
        let mut usage: libc::rusage = mem::zeroed();
        (
            libc::wait4(pid, &mut status, libc::WNOHANG, &mut usage),
            usage,
        )
    };
    if reaped != pid {
        return Err(io::Error::last_os_error());
    }
    let usage = Usage::of(&usage);
    let signalled = libc::WIFSIGNALED(status);
    Ok(Reaped {
        exit_code: if signalled {
            0
        } else {
            libc::WEXITSTATUS(status)
        },
        signal: if signalled { libc::WTERMSIG(status) } else { 0 },
        cpu_ms: usage.cpu_ms(),
        max_memory_kib: usage.max_memory_kib,
    })
}

/// Sends a signal to every process of the group that `pid` leads.
///
/// The caller makes sure that `pid` is not reaped: the id would be someone else's.
#[allow(unsafe_code)]
pub(crate) fn signal_group(pid: i32, signal: i32) {
    debug_assert!(pid > 1);
    // SAFETY: plain numbers. That the group may be gone is no error.
    unsafe { libc::kill(-pid, signal) };
}

/// Sends a signal to one process. That it may be gone is no error.
#[allow(unsafe_code)]
pub(crate) fn signal(pid: i32, signal: i32) {
    debug_assert!(pid > 1);
    // SAFETY: plain numbers.
    unsafe { libc::kill(pid, signal) };
}

/// Whether a process exists, and the keeper has the right to signal it.
pub(crate) fn may_signal(pid: i32) -> bool {
    Pid::from_raw(pid).is_some_and(|pid| test_kill_process(pid).is_ok())
}

/// Whether two processes have one address space, as between `vfork` and `exec`; false if the kernel doesn't tell.
#[allow(unsafe_code)]
pub(crate) fn share_address_space(one: i32, other: i32) -> bool {
    const KCMP_VM: i32 = 1;
    // SAFETY: plain numbers.
    unsafe { libc::syscall(libc::SYS_kcmp, one, other, KCMP_VM, 0, 0) == 0 }
}

/// Makes this process a subreaper: orphaned descendants become its children.
#[allow(unsafe_code)]
pub(crate) fn gather_orphans() -> io::Result<()> {
    // SAFETY: plain numbers.
    match unsafe { libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
