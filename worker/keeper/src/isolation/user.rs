//! The user and privileges of a task: a new process takes them on before exec, with raw system calls only.
//!
//! The C library's `setuid` family changes all threads of a process. Before exec the child shares the keeper's memory,
//! so the library would signal the keeper's threads. The raw calls change only the caller.
#![allow(unsafe_code)]

use std::os::{fd::AsFd, raw::c_long};

use rustix::fs::{Gid, Uid, fchown};

use crate::{isolation::alias::Alias, protocol};

/// The umask of tasks that run as a separate user or in a sandbox. The keeper's own may be stricter; that of a sandbox's thread is 0.
const MASK: libc::mode_t = 0o022;

/// See `TaskIsolation` of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Isolation {
    /// The user id; none: the keeper's own.
    user: Option<u32>,
    is_sandboxed: bool,
}

impl protocol::Spawn {
    /// The user that the order asks for; 0: the keeper's own.
    pub(crate) fn user(&self) -> u32 {
        self.isolation
            .as_ref()
            .map_or(0, |isolation| isolation.user)
    }

    /// The sandbox that the order asks for.
    pub(crate) fn sandbox(&self) -> Option<&protocol::Sandbox> {
        self.isolation.as_ref()?.sandbox.as_ref()
    }
}

impl Isolation {
    /// The isolation that the agent ordered; with `None` the process runs as the keeper does.
    pub fn of(isolation: Option<&protocol::TaskIsolation>) -> Isolation {
        Isolation {
            user: isolation
                .map(|isolation| isolation.user)
                .filter(|user| *user != 0),
            is_sandboxed: isolation.is_some_and(|isolation| isolation.sandbox.is_some()),
        }
    }

    /// The keeper's process id as its children with this isolation see it: a parent outside their pid namespace is 0.
    pub fn keeper(&self) -> i32 {
        if self.is_sandboxed {
            0
        } else {
            std::process::id() as i32
        }
    }

    /// Whether the processes are those of another user, who can't reach into the keeper.
    pub fn is_apart(&self) -> bool {
        self.user.is_some()
    }

    /// Makes the task's user own a pipe: programs reopen `/dev/stdout` and the like, which only the owner may.
    pub fn own(&self, pipe: impl AsFd) -> rustix::io::Result<()> {
        match self.user {
            Some(user) => fchown(pipe, Some(Uid::from_raw(user)), Some(Gid::from_raw(user))),
            None => Ok(()),
        }
    }

    /// Takes on the user and drops privileges, irreversibly; on false, `errno` says why not.
    ///
    /// # Safety
    ///
    /// For a child that shares its parent's memory, so it makes only system calls. Changing the user clears the
    /// parent-death signal, which the caller must set afterwards.
    pub unsafe fn enter(&self, alias: Option<&Alias>) -> bool {
        if self.user.is_some() || self.is_sandboxed {
            // SAFETY: a plain number; it can't fail.
            unsafe { libc::umask(MASK) };
        }
        let Some(user) = self.user else {
            return alias.is_none_or(|alias| alias.enter() && alias.finish());
        };
        let [user, group] = alias
            .map_or([user; 2], |alias| [alias.user, alias.group])
            .map(c_long::from);
        // SAFETY: a null-terminated path, and a buffer of the length given. When the machine runs out of memory, the
        // kernel kills tasks before the worker; a task may run without that.
        unsafe {
            let score = libc::open(
                c"/proc/self/oom_score_adj".as_ptr(),
                libc::O_WRONLY | libc::O_CLOEXEC,
            );
            libc::write(score, b"1000".as_ptr().cast(), 4);
        }
        // SAFETY: plain numbers, and no groups at a null pointer.
        unsafe {
            libc::syscall(libc::SYS_setgroups, 0 as c_long, 0 as c_long) == 0
                && alias.is_none_or(Alias::enter)
                && libc::syscall(libc::SYS_setresgid, group, group, group) == 0
                && libc::syscall(libc::SYS_setresuid, user, user, user) == 0
                // Other processes of this user could read the keeper's memory through this one, if `fs.suid_dumpable`
                // allows it. Exec resets the flag.
                && libc::prctl(libc::PR_SET_DUMPABLE, 0 as c_long, 0 as c_long, 0 as c_long, 0 as c_long) == 0
                // Setuid programs must not change the user again.
                && libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1 as c_long, 0 as c_long, 0 as c_long, 0 as c_long) == 0
                && alias.is_none_or(Alias::finish)
        }
    }
}
