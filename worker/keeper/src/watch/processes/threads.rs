//! What the threads of a process are doing.

use std::{collections::BTreeMap, fs};

use super::{at_most, descriptors::Descriptors, one_line};
use crate::{system::waits::state_of, watch::memory};

/// The most threads of one process that are read.
const MAX_THREADS: usize = 1_024;
/// The most kinds of activity that are listed for one process.
const MAX_ACTIVITIES: usize = 6;

/// The system calls in which programs wait, and whose first argument is a file descriptor.
const FILE_CALLS: &[(libc::c_long, &str)] = &[
    (libc::SYS_read, "read"),
    (libc::SYS_readv, "readv"),
    (libc::SYS_pread64, "pread"),
    (libc::SYS_write, "write"),
    (libc::SYS_writev, "writev"),
    (libc::SYS_pwrite64, "pwrite"),
    (libc::SYS_fsync, "fsync"),
    (libc::SYS_flock, "flock"),
    (libc::SYS_fcntl, "fcntl"),
    (libc::SYS_ioctl, "ioctl"),
    (libc::SYS_connect, "connect"),
    (libc::SYS_accept, "accept"),
    (libc::SYS_accept4, "accept"),
    (libc::SYS_recvfrom, "recv"),
    (libc::SYS_recvmsg, "recvmsg"),
    (libc::SYS_sendto, "send"),
    (libc::SYS_sendmsg, "sendmsg"),
];

/// The other system calls in which programs wait.
const OTHER_CALLS: &[(libc::c_long, &str)] = &[
    (libc::SYS_futex, "futex (a lock or condition)"),
    (libc::SYS_wait4, "wait (for a child)"),
    (libc::SYS_waitid, "wait (for a child)"),
    (libc::SYS_nanosleep, "sleep"),
    (libc::SYS_clock_nanosleep, "sleep"),
    (libc::SYS_openat, "open"),
    (libc::SYS_ppoll, "poll"),
    (libc::SYS_pselect6, "select"),
    (libc::SYS_epoll_pwait, "epoll_wait"),
    (libc::SYS_rt_sigsuspend, "sigsuspend"),
    (libc::SYS_rt_sigtimedwait, "sigwait"),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_poll, "poll"),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_select, "select"),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_epoll_wait, "epoll_wait"),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_pause, "pause"),
];

/// One look at the threads of a process.
pub(super) struct Threads {
    read: Vec<Thread>,
    /// The number of threads beyond [`MAX_THREADS`].
    unread: usize,
}

struct Thread {
    /// The letter of its state.
    state: char,
    call: Option<SystemCall>,
    /// The kernel's function in which it waits.
    function: Option<String>,
}

/// The system call in which a thread waits.
#[derive(Clone, Copy)]
struct SystemCall {
    number: libc::c_long,
    first_argument: u64,
}

impl Threads {
    /// Empty if the process is gone.
    pub fn of(pid: i32) -> Self {
        let mut entries = fs::read_dir(format!("/proc/{pid}/task"))
            .into_iter()
            .flatten()
            .map_while(Result::ok);
        let read = entries
            .by_ref()
            .take(MAX_THREADS)
            .filter_map(|entry| Thread::at(&entry.path().to_string_lossy()))
            .collect();

        Self {
            read,
            unread: entries.count(),
        }
    }

    /// The descriptors on which threads wait.
    pub fn awaited_descriptors(&self) -> Vec<u64> {
        let calls = self.read.iter().filter_map(|thread| thread.call);
        calls
            .filter(|call| call.name_in(FILE_CALLS).is_some())
            .map(|call| call.first_argument)
            .collect()
    }

    /// What the threads do. The rarest comes first, since idle pools have many threads.
    pub fn activities(&self, descriptors: &Descriptors) -> Vec<String> {
        let mut counts = BTreeMap::<String, usize>::new();
        for thread in &self.read {
            *counts.entry(thread.activity(descriptors)).or_default() += 1;
        }

        let mut activities: Vec<_> = counts.into_iter().collect();
        activities.sort_by_key(|(_, threads)| *threads);

        let words = |(activity, threads): (String, usize)| match threads {
            1 => activity,
            _ => format!("{threads} threads {activity}"),
        };
        let mut lines = at_most(activities.into_iter().map(words).collect(), MAX_ACTIVITIES);
        if self.unread > 0 {
            lines.push(format!("and {} that were not read", self.unread));
        }
        lines
    }
}

impl Thread {
    /// The thread with this directory in `/proc`; `None` if it is gone.
    fn at(directory: &str) -> Option<Self> {
        let mut thread = Self {
            state: state_of(directory)?,
            call: None,
            function: None,
        };
        if thread.words_unless_waiting().is_none() {
            thread.call = SystemCall::of(directory);
            thread.function = read_protected(&format!("{directory}/wchan"));
        }
        Some(thread)
    }

    fn words_unless_waiting(&self) -> Option<&'static str> {
        match self.state {
            'R' => Some("running"),
            'T' => Some("stopped by a signal"),
            't' => Some("stopped by a debugger"),
            'Z' | 'X' => Some("exited"),
            _ => None,
        }
    }

    /// As in `waiting in read on pipe:[4711] [pipe_read]`.
    fn activity(&self, descriptors: &Descriptors) -> String {
        if let Some(words) = self.words_unless_waiting() {
            return words.to_owned();
        }

        let mut activity = match self.state {
            'D' => "waiting uninterruptibly".to_owned(),
            _ => "waiting".to_owned(),
        };
        if let Some(call) = self.call {
            activity += &format!(" in {}", call.words(descriptors));
        }
        if let Some(function) = &self.function {
            activity += &format!(" [{}]", one_line(function));
        }
        activity
    }
}

impl SystemCall {
    fn of(thread: &str) -> Option<Self> {
        let text = read_protected(&format!("{thread}/syscall"))?;
        let mut words = text.split_ascii_whitespace();
        let number: libc::c_long = words.next()?.parse().ok()?;
        let first_argument = u64::from_str_radix(words.next()?.strip_prefix("0x")?, 16).ok()?;

        // The number is -1 outside a call.
        (number >= 0).then_some(Self {
            number,
            first_argument,
        })
    }

    fn name_in(self, calls: &[(libc::c_long, &'static str)]) -> Option<&'static str> {
        let call = calls.iter().find(|(known, _)| *known == self.number);
        call.map(|(_, name)| *name)
    }

    /// The call's name, with the file that it concerns.
    fn words(self, descriptors: &Descriptors) -> String {
        if let Some(name) = self.name_in(FILE_CALLS) {
            return format!("{name} on {}", descriptors.name_of(self.first_argument));
        }
        match self.name_in(OTHER_CALLS) {
            Some(name) => name.to_owned(),
            None => format!("system call {}", self.number),
        }
    }
}

/// Reads a file that needs the right to trace its process. Without that right, `wchan` holds `0`.
fn read_protected(path: &str) -> Option<String> {
    let is_known = |text: &String| text.trim() != "0";
    let direct = fs::read_to_string(path).ok().filter(is_known);

    // Root in a container lacks `CAP_SYS_PTRACE`.
    direct.or_else(|| memory::sizes::read_as_owner(path).filter(is_known))
}
