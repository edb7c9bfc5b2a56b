//! Pid 1 of a sandbox: it mounts `/proc`, and reaps orphans. When it dies, the kernel kills all other processes there.
#![allow(unsafe_code)]

use std::{
    fs::File,
    io::{self, Read},
    mem,
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd},
    ptr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{MemfdFlags, Mode, OFlags, memfd_create, openat},
    io::retry_on_intr,
    pipe::{PipeFlags, pipe_with},
    process::{
        Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, pidfd_open, pidfd_send_signal, waitid,
    },
};

use super::{checked, tally};
use crate::system::{process_tree::Orphans, usage::Usage};

/// The init's descriptor of its [`tally`].
const TALLY_FD: RawFd = 1;

/// The process; killed when this is dropped, or when the thread that started it ends.
#[derive(Debug)]
pub(super) struct Init {
    pub pid: i32,
    pub pidfd: Arc<OwnedFd>,
    children: Mutex<Orphans>,
    /// The [`tally`]; an init of an older release has none.
    tally: Option<OwnedFd>,
    killed: AtomicBool,
}

/// Lets another thread wait for the end of an init.
pub(super) struct End(Arc<OwnedFd>);

impl Init {
    /// Starts the first process of the calling thread's new pid namespace, and waits until `/proc` is mounted.
    pub fn start() -> io::Result<Init> {
        let machines_proc = File::open("/proc")?;
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
        let tally = memfd_create(c"tally", MemfdFlags::CLOEXEC)?;
        // SAFETY: the new process makes only system calls, and never returns.
        let Some(pid) = Pid::from_raw(checked(unsafe { libc::fork() })?) else {
            live(writer.as_raw_fd(), tally.as_raw_fd())
        };
        drop(writer);
        let pidfd = Arc::new(pidfd_open(pid, PidfdFlags::empty())?);
        let path = format!("{0}/task/{0}/children", pid.as_raw_nonzero());
        let children = openat(
            machines_proc,
            path,
            OFlags::RDONLY | OFlags::CLOEXEC,
            Mode::empty(),
        )?;
        let init = Init {
            pid: pid.as_raw_nonzero().get(),
            pidfd,
            children: Mutex::new(Orphans::listed_in(children.into())),
            tally: Some(tally),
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
        let tally = File::options()
            .read(true)
            .write(true)
            .open(format!("/proc/{pid}/fd/{TALLY_FD}"));
        Ok(Init {
            pid,
            pidfd: Arc::new(pidfd),
            children: Mutex::new(Orphans::listed_in(children)),
            tally: tally.ok().map(OwnedFd::from),
            killed: false.into(),
        })
    }

    /// The init's children, by the ids that the keeper sees.
    pub fn children(&self) -> Vec<i32> {
        self.children
            .lock()
            .expect("a panic ends the process")
            .look()
    }

    fn kill(&self) {
        // The init may be gone already.
        let _ = pidfd_send_signal(&self.pidfd, Signal::KILL);
    }

    /// Whether the init counts the usage of its children.
    pub fn has_tally(&self) -> bool {
        self.tally.is_some()
    }

    /// The usage of the children that have ended since the last call.
    pub fn take_usage(&self) -> Usage {
        self.tally.as_ref().map(tally::take).unwrap_or_default()
    }

    /// Kills all other processes of the namespace. An init with a tally lives on, to count them.
    /// The kernel would discard their usage if the init died first.
    pub fn kill_others(&self) {
        self.killed.store(true, Ordering::SeqCst);
        let _ = pidfd_send_signal(
            &self.pidfd,
            if self.has_tally() {
                Signal::TERM
            } else {
                Signal::KILL
            },
        );
    }

    pub fn was_killed(&self) -> bool {
        self.killed.load(Ordering::SeqCst)
    }

    pub fn has_ended(&self) -> bool {
        poll(
            &mut [PollFd::new(&self.pidfd, PollFlags::IN)],
            Some(&Timespec::default()),
        ) != Ok(0)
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
fn live(report: RawFd, tally: RawFd) -> ! {
    // SAFETY: system calls on null-terminated strings and plain numbers.
    unsafe {
        libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
        libc::prctl(libc::PR_SET_NAME, c"sandbox-init".as_ptr());
        let mut awaited: libc::sigset_t = mem::zeroed();
        libc::sigaddset(&mut awaited, libc::SIGCHLD);
        libc::sigaddset(&mut awaited, libc::SIGTERM);
        libc::sigprocmask(libc::SIG_BLOCK, &awaited, ptr::null_mut());
        // Copies of the keeper's descriptors would keep its lock and the pipes of other tasks open.
        libc::dup2(report, 0);
        libc::dup2(tally, TALLY_FD);
        libc::syscall(libc::SYS_close_range, TALLY_FD + 1, libc::c_uint::MAX, 0);
        let proc = c"proc".as_ptr();
        let flags = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
        let errno = match libc::mount(
            proc,
            c"/proc".as_ptr(),
            proc,
            flags,
            c"hidepid=2".as_ptr().cast(),
        ) {
            0 => [0],
            _ => [*libc::__errno_location() as u8],
        };
        // The write fails if the keeper died before the signal for its death was set.
        if libc::write(0, errno.as_ptr().cast(), 1) != 1 {
            libc::_exit(1);
        }
        loop {
            reap_orphans();
            // For pid 1, the target -1 means all other processes of its namespace, and none can escape by forking.
            if libc::sigwaitinfo(&awaited, ptr::null_mut()) == libc::SIGTERM && libc::getpid() == 1
            {
                libc::kill(-1, libc::SIGKILL);
            }
        }
    }
}

/// Counts and reaps the init's children that have ended.
fn reap_orphans() {
    let options = libc::WEXITED | libc::WNOWAIT | libc::WNOHANG | libc::__WALL;
    loop {
        // SAFETY: both structures are plain data and valid for writing, and the tally is open for the init's whole life.
        unsafe {
            let (mut child, mut usage): (libc::siginfo_t, libc::rusage) = mem::zeroed();
            // Only the raw call reports the usage of a child without reaping it.
            let result = libc::syscall(
                libc::SYS_waitid,
                libc::P_ALL,
                0,
                &raw mut child,
                options,
                &raw mut usage,
            );
            if result != 0 || child.si_pid() == 0 {
                return;
            }
            tally::add(BorrowedFd::borrow_raw(TALLY_FD), Usage::of(&usage));
            libc::waitpid(child.si_pid(), ptr::null_mut(), libc::__WALL);
        }
    }
}
