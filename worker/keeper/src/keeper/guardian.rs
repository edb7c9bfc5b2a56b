//! Ensures that the tasks of a crashed keeper are killed.
//!
//! The kernel then kills each task's main process, but not its descendants. So the keeper has a parent, the guardian,
//! which is a subreaper. It waits for the keeper to exit, kills the remaining processes, and holds the keeper's lock
//! until they are gone: the next keeper finds no task of its predecessor. If the guardian dies first, the keeper ends
//! all tasks itself.
#![allow(unsafe_code)]

use std::{
    io,
    sync::atomic::{AtomicI32, Ordering},
    thread,
    time::{Duration, Instant},
};

use crate::{
    isolation::cgroup::Hierarchy,
    system::{process, process_tree},
};

/// The guardian's timeout for killed processes to exit: a process may hang in the kernel.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(1);

// The keeper's process id; static, because a signal handler reads it.
static KEEPER: AtomicI32 = AtomicI32::new(0);

/// Forks, and returns in the child, which is the keeper. The parent becomes the guardian and exits with the keeper's
/// exit code. No other thread may be active during the call.
pub(crate) fn part() -> io::Result<()> {
    process::gather_orphans()?;
    let guardian = std::process::id();
    // SAFETY: a default handler; and no other thread holds a lock that the new process would miss.
    let forked = unsafe {
        // An ignored SIGCHLD is inherited, and would discard the exit statuses of children.
        libc::signal(libc::SIGCHLD, libc::SIG_DFL);
        libc::fork()
    };
    match forked {
        -1 => Err(io::Error::last_os_error()),
        0 => {
            bind_to(guardian)?;
            // Signals for the guardian's group, as a terminal sends them, are not meant for the keeper and its tasks.
            let _ = rustix::process::setsid();
            process::gather_orphans()
        }
        keeper => watch(keeper),
    }
}

/// Has the keeper asked to end when its guardian dies.
pub(crate) fn bind_to(guardian: u32) -> io::Result<()> {
    // SAFETY: plain numbers.
    let bound = unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGTERM) };
    if bound != 0 || std::os::unix::process::parent_id() != guardian {
        return Err(io::Error::other("its guardian has ended"));
    }
    Ok(())
}

fn watch(keeper: i32) -> ! {
    KEEPER.store(keeper, Ordering::SeqCst);
    let pass_on = pass_on as extern "C" fn(libc::c_int) as libc::sighandler_t;
    // SAFETY: the handler makes only system calls, and the name is null-terminated.
    unsafe {
        for (signal, handler) in [
            (libc::SIGTERM, pass_on),
            (libc::SIGINT, pass_on),
            (libc::SIGHUP, libc::SIG_IGN),
            (libc::SIGPIPE, libc::SIG_IGN),
        ] {
            libc::signal(signal, handler);
        }
        libc::prctl(libc::PR_SET_NAME, c"keeper-guard".as_ptr());
    }
    // SAFETY: siginfo_t is plain data for which zeroes are a valid value; both places are valid for writing.
    let status = unsafe {
        let mut found: libc::siginfo_t = std::mem::zeroed();
        let ended = libc::WEXITED | libc::WNOWAIT;
        while libc::waitid(libc::P_PID, keeper as libc::id_t, &mut found, ended) != 0
            && io::Error::last_os_error().kind() == io::ErrorKind::Interrupted
        {}
        // The id is cleared before reaping, after which the id may be reused.
        KEEPER.store(0, Ordering::SeqCst);
        let mut status = 0;
        libc::waitpid(keeper, &mut status, 0);
        status
    };
    end_orphans();
    Hierarchy::find().iter().for_each(Hierarchy::sweep);
    std::process::exit(if libc::WIFEXITED(status) {
        libc::WEXITSTATUS(status)
    } else {
        128 + libc::WTERMSIG(status)
    })
}

/// Kills all that the keeper has left, and waits until it is gone.
fn end_orphans() {
    let until = Instant::now() + EXIT_TIMEOUT;
    while Instant::now() < until {
        let left = process_tree::children(std::process::id() as i32);
        if left.is_empty() {
            return;
        }
        left.into_iter().for_each(process_tree::kill);
        while let Some(pid) = process::ended_child() {
            let _ = process::reap(pid);
        }
        thread::sleep(POLL);
    }
}

extern "C" fn pass_on(signal: libc::c_int) {
    let keeper = KEEPER.load(Ordering::SeqCst);
    if keeper > 1 {
        // SAFETY: async-signal-safe, and the keeper isn't reaped while its id is in `KEEPER`.
        unsafe { libc::kill(keeper, signal) };
    }
}
