//! Looks at paths that may be on a file system which has stopped answering.
//!
//! A lookup that the kernel can't answer from its cache is made by a child process. A thread couldn't be killed, and would
//! block the keeper's upgrade.
#![allow(unsafe_code)]

use std::{
    collections::HashMap,
    ffi::CString,
    fs, io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::Path,
    sync::{Arc, Mutex, OnceLock},
    time::{Duration, Instant},
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, Statx, StatxFlags, openat2, statx},
    io::{Errno, retry_on_intr},
    process::{
        Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, pidfd_open, pidfd_send_signal, waitid,
    },
};

/// The time that a starting agent or keeper waits for a path. Its session runs out meanwhile.
pub(crate) const STARTUP_TIMEOUT: Duration = Duration::from_secs(1);

/// `DIRECTORY` triggers an automount. For a file it fails, which is an answer too.
const LOOKUP_FLAGS: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// Whether the lookup of a path ends within a second, with any result.
pub fn answers(path: &Path) -> bool {
    Lookup::begin(path).is_none_or(|lookup| lookup.ends_within(STARTUP_TIMEOUT))
}

/// A file's attributes as the kernel has cached them. Only the lookup of the path can wait, and an empty one needs none.
pub fn cached_status(directory: impl AsFd, path: &Path, flags: AtFlags) -> io::Result<Statx> {
    let flags = flags | AtFlags::STATX_DONT_SYNC | AtFlags::NO_AUTOMOUNT | AtFlags::EMPTY_PATH;
    Ok(statx(directory, path, flags, StatxFlags::BASIC_STATS)?)
}

/// Like [`Path::is_dir`], by the [`cached_status`].
pub fn is_directory(path: &Path) -> bool {
    status_of_path(path).is_ok_and(|status| describes_directory(&status))
}

/// Whether an open file is a directory. This never waits.
pub(crate) fn is_open_directory(file: impl AsFd) -> io::Result<bool> {
    Ok(describes_directory(&status_of_file(file)?))
}

pub(crate) fn status_of_path(path: &Path) -> io::Result<Statx> {
    cached_status(CWD, path, AtFlags::empty())
}

pub(crate) fn status_of_file(file: impl AsFd) -> io::Result<Statx> {
    cached_status(file, Path::new(""), AtFlags::empty())
}

pub(crate) fn device(status: &Statx) -> u64 {
    rustix::fs::makedev(status.stx_dev_major, status.stx_dev_minor)
}

fn describes_directory(status: &Statx) -> bool {
    FileType::from_raw_mode(status.stx_mode.into()) == FileType::Directory
}

/// The lookups under way, one for each path, so that only the first callers wait for a path that hangs.
#[derive(Default)]
pub(crate) struct Lookups(Mutex<HashMap<String, Arc<Lookup>>>);

impl Lookups {
    /// Those of the paths whose lookup takes longer than `timeout`.
    pub fn hung<'a>(
        &self,
        paths: impl Iterator<Item = &'a String>,
        timeout: Duration,
    ) -> Vec<&'a String> {
        let begun: Vec<_> = paths
            .filter_map(|path| Some((path, self.join_or_begin(path)?)))
            .collect();

        let mut hung = Vec::new();
        for (path, lookup) in begun {
            let time_left = timeout.saturating_sub(lookup.began.elapsed());
            if !lookup.ends_within(time_left) {
                lookup.hung_on.get_or_init(|| mounts_above(path));
                hung.push(path);
            }
        }
        hung
    }

    fn join_or_begin(&self, path: &str) -> Option<Arc<Lookup>> {
        let mut under_way = self.0.lock().expect("a panic ends the process");
        under_way.retain(|_, lookup| !lookup.ends_within(Duration::ZERO));

        // A lookup goes on waiting for a share that the operator has detached and mounted again.
        let hung_on = under_way.get(path).and_then(|lookup| lookup.hung_on.get());
        if hung_on.is_some_and(|mounts| *mounts != mounts_above(path)) {
            under_way.remove(path);
        }

        if !under_way.contains_key(path) {
            let lookup = Lookup::begin(path.as_ref())?;
            under_way.insert(path.to_owned(), Arc::new(lookup));
        }
        under_way.get(path).cloned()
    }
}

/// The lines of the mount table for the mounts on the way to a path.
fn mounts_above(path: &str) -> String {
    let escaped = path.replace(' ', r"\040");
    let is_above = |line: &&str| {
        let mount_point = line.split(' ').nth(4);
        mount_point.is_some_and(|mount_point| Path::new(&escaped).starts_with(mount_point))
    };

    let table = fs::read("/proc/self/mountinfo").unwrap_or_default();
    String::from_utf8_lossy(&table)
        .lines()
        .filter(is_above)
        .collect()
}

/// A process that looks a path up and exits. Dropping this kills it.
pub(crate) struct Lookup {
    pidfd: OwnedFd,
    began: Instant,
    /// The [`mounts_above`] the path when it was first found to hang.
    hung_on: OnceLock<String>,
}

impl Lookup {
    /// `None` if the answer is there already, or if this machine can't make such a process.
    pub fn begin(path: &Path) -> Option<Lookup> {
        let path = CString::new(path.as_os_str().as_bytes()).ok()?;
        let open = |how| openat2(CWD, path.as_c_str(), LOOKUP_FLAGS, Mode::empty(), how);
        if !matches!(open(ResolveFlags::CACHED), Err(Errno::AGAIN)) {
            return None;
        }

        // SAFETY: the new process makes only system calls, and never returns.
        let pid = unsafe {
            let pid = libc::fork();
            if pid == 0 {
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                libc::prctl(libc::PR_SET_NAME, c"path-lookup".as_ptr());
                // Copies of the parent's descriptors would keep its lock and the pipes of tasks open.
                libc::syscall(libc::SYS_close_range, 0, libc::c_uint::MAX, 0);
                let _ = open(ResolveFlags::NO_MAGICLINKS);
                libc::_exit(0);
            }
            pid
        };

        // The keeper's reaper may have reaped the process by now.
        let pidfd = pidfd_open(Pid::from_raw(pid.max(0))?, PidfdFlags::empty()).ok()?;
        Some(Lookup {
            pidfd,
            began: Instant::now(),
            hung_on: OnceLock::new(),
        })
    }

    pub fn ends_within(&self, timeout: Duration) -> bool {
        let timeout = Timespec::try_from(timeout).unwrap_or_default();
        let mut process = [PollFd::new(&self.pidfd, PollFlags::IN)];
        retry_on_intr(|| poll(&mut process, Some(&timeout))) != Ok(0)
    }
}

impl Drop for Lookup {
    fn drop(&mut self) {
        let _ = pidfd_send_signal(&self.pidfd, Signal::KILL);

        // The agent has no reaper.
        if self.ends_within(Duration::from_millis(50)) {
            let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG;
            let _ = waitid(WaitId::PidFd(self.pidfd.as_fd()), options);
        }
    }
}
