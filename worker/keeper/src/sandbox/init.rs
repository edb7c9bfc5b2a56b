//! Pid 1 of a sandbox: it mounts `/proc`, adopts orphans and sleeps. When it dies, the kernel kills all other processes there.
#![allow(unsafe_code)]

use std::{
    fs::File,
    io::{self, Read},
    os::fd::{AsFd, AsRawFd, OwnedFd, RawFd},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{Mode, OFlags, openat},
    io::retry_on_intr,
    pipe::{PipeFlags, pipe_with},
    process::{Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, pidfd_open, pidfd_send_signal, waitid},
};

use super::checked;
use crate::process_tree::Orphans;

/// The process; killed when this is dropped, or when the thread that started it ends.
#[derive(Debug)]
pub(super) struct Init {
    pub pid: i32,
    pub pidfd: Arc<OwnedFd>,
    children: Mutex<Orphans>,
    killed: AtomicBool,
}

/// Lets another thread wait for the end of an init.
pub(super) struct End(Arc<OwnedFd>);

impl Init {
    /// Starts the first process of the calling thread's new pid namespace, and waits until `/proc` is mounted.
    pub fn start() -> io::Result<Init> {
        let machines_proc = File::open("/proc")?;
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
        // SAFETY: the new process makes only system calls, and never returns.
        let Some(pid) = Pid::from_raw(checked(unsafe { libc::fork() })?) else { live(writer.as_raw_fd()) };
        drop(writer);
        let pidfd = Arc::new(pidfd_open(pid, PidfdFlags::empty())?);
        let path = format!("{0}/task/{0}/children", pid.as_raw_nonzero());
        let children = openat(machines_proc, path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
        let init = Init {
            pid: pid.as_raw_nonzero().get(),
            pidfd,
            children: Mutex::new(Orphans::listed_in(children.into())),
            killed: false.into(),
        };
        let mut errno = [0];
        File::from(reader).read_exact(&mut errno)?;
        match errno {
            [0] => Ok(init),
            [errno] => Err(io::Error::from_raw_os_error(errno.into())),
        }
    }

    /// An init from before an upgrade. It can't be reaped before the tasks in its namespace are.
    pub fn restore(pid: i32, pidfd: OwnedFd) -> io::Result<Init> {
        let children = File::open(format!("/proc/{pid}/task/{pid}/children"))?;
        Ok(Init {
            pid,
            pidfd: Arc::new(pidfd),
            children: Mutex::new(Orphans::listed_in(children)),
            killed: false.into(),
        })
    }

    /// The init's children, by the ids that the keeper sees.
    pub fn children(&self) -> Vec<i32> {
        self.children.lock().expect("a panic ends the process").look()
    }

    pub fn kill(&self) {
        self.killed.store(true, Ordering::SeqCst);
        // The init may be gone already.
        let _ = pidfd_send_signal(&self.pidfd, Signal::KILL);
    }

    pub fn was_killed(&self) -> bool {
        self.killed.load(Ordering::SeqCst)
    }

    pub fn has_ended(&self) -> bool {
        poll(&mut [PollFd::new(&self.pidfd, PollFlags::IN)], Some(&Timespec::default())) != Ok(0)
    }

    pub fn end(&self) -> End {
        End(Arc::clone(&self.pidfd))
    }

    /// Kills and reaps the init.
    pub fn reap(&self) {
        self.kill();
        let _ = retry_on_intr(|| waitid(WaitId::PidFd(self.pidfd.as_fd()), WaitIdOptions::EXITED));
    }
}

impl Drop for Init {
    fn drop(&mut self) {
        self.kill();
    }
}

impl End {
    /// Returns when no process is left in the namespace.
    pub fn wait(self) {
        let _ = retry_on_intr(|| poll(&mut [PollFd::new(&self.0, PollFlags::IN)], None));
    }
}

/// The whole life of an init. It writes one byte to `report`: 0, or the error number of the mount.
fn live(report: RawFd) -> ! {
    // SAFETY: system calls on null-terminated strings and plain numbers.
    unsafe {
        libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
        libc::prctl(libc::PR_SET_NAME, c"sandbox-init".as_ptr());
        // The kernel reaps the children of a process that ignores this signal.
        libc::signal(libc::SIGCHLD, libc::SIG_IGN);
        // Copies of the keeper's descriptors would keep its lock and the pipes of other tasks open.
        libc::dup2(report, 0);
        libc::syscall(libc::SYS_close_range, 1, libc::c_uint::MAX, 0);
        let (proc, flags) = (c"proc".as_ptr(), libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC);
        let errno = match libc::mount(proc, c"/proc".as_ptr(), proc, flags, c"hidepid=2".as_ptr().cast()) {
            0 => [0],
            _ => [*libc::__errno_location() as u8],
        };
        // The write fails if the keeper died before the signal for its death was set.
        if libc::write(0, errno.as_ptr().cast(), 1) != 1 {
            libc::_exit(1);
        }
        loop {
            libc::pause();
        }
    }
}
