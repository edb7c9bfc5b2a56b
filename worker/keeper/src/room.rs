//! What is around a program: entered by a new process before the program is loaded, with system calls alone.
//!
//! Not with those of the C library that change a user: they have all threads of a process change with the caller, and a
//! process in the making shares its memory with the keeper, whose threads it would ask. The system's own calls change
//! nobody but the caller.
#![allow(unsafe_code)]

use std::os::{fd::AsFd, raw::c_long};

use rustix::fs::{Gid, Uid, fchown};

use crate::{alias::Alias, protocol};

/// Of files that a user of its own makes, unless the program says otherwise. The keeper's may be narrower.
const MASK: libc::mode_t = 0o022;

/// See `Room` of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Room {
    /// None: the keeper's own.
    user: Option<u32>,
    is_sandboxed: bool,
}

impl protocol::Spawn {
    /// The sandbox of its room.
    pub(crate) fn sandbox(&self) -> Option<&protocol::Sandbox> {
        self.room.as_ref()?.sandbox.as_ref()
    }
}

impl Room {
    /// What the agent has said; nothing: all as the keeper has it.
    pub fn of(room: Option<&protocol::Room>) -> Room {
        Room {
            user: room.map(|room| room.user).filter(|user| *user != 0),
            is_sandboxed: room.is_some_and(|room| room.sandbox.is_some()),
        }
    }

    /// The keeper's process id as its children in this room see it: a parent outside their pid namespace is 0.
    pub fn keeper(&self) -> i32 {
        if self.is_sandboxed { 0 } else { std::process::id() as i32 }
    }

    /// Whether its processes are those of another user, who can't reach into the keeper.
    pub fn is_apart(&self) -> bool {
        self.user.is_some()
    }

    /// Gives its user a pipe: programs open `/dev/stdout` and the like anew, which only a pipe's owner may.
    pub fn own(&self, pipe: impl AsFd) -> rustix::io::Result<()> {
        match self.user {
            Some(user) => fchown(pipe, Some(Uid::from_raw(user)), Some(Gid::from_raw(user))),
            None => Ok(()),
        }
    }

    /// Enters it, for good; false: the system's error number says why not.
    ///
    /// # Safety
    ///
    /// Only system calls: for a process that shares its parent's memory. Before it has another program it is the one that
    /// its parent dies with no more.
    pub unsafe fn enter(&self, alias: Option<&Alias>) -> bool {
        let Some(user) = self.user else { return alias.is_none_or(Alias::enter) };
        let [user, group] = alias.map_or([user; 2], |alias| [alias.user, alias.group]).map(c_long::from);
        if self.is_sandboxed {
            // SAFETY: a null-terminated path, and a buffer of the length given. When the machine runs out of memory, the
            // kernel kills tasks before the worker; a task may run without that.
            unsafe {
                let score = libc::open(c"/proc/self/oom_score_adj".as_ptr(), libc::O_WRONLY | libc::O_CLOEXEC);
                libc::write(score, b"1000".as_ptr().cast(), 4);
            }
        }
        // SAFETY: plain numbers, and no groups at a null pointer.
        let entered = unsafe {
            libc::syscall(libc::SYS_setgroups, 0 as c_long, 0 as c_long) == 0
                && alias.is_none_or(Alias::enter)
                && libc::syscall(libc::SYS_setresgid, group, group, group) == 0
                && libc::syscall(libc::SYS_setresuid, user, user, user) == 0
                // Others of this user could look into the keeper's memory by way of this process. The system forbids it
                // by itself, unless it was told not to (`fs.suid_dumpable`). A loaded program begins anew.
                && libc::prctl(libc::PR_SET_DUMPABLE, 0 as c_long, 0 as c_long, 0 as c_long, 0 as c_long) == 0
                // No program makes it another user again, whatever its file says.
                && libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1 as c_long, 0 as c_long, 0 as c_long, 0 as c_long) == 0
        };
        // SAFETY: a plain number. It can't fail, and leaves the error number alone.
        unsafe { libc::umask(MASK) };
        entered
    }
}
