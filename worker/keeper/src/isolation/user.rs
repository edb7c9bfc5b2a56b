//! The user and privileges of a task: a new process takes them on before exec, with raw system calls only.
//!
//! The C library's `setuid` family changes all threads of a process. Before exec the child shares the keeper's memory,
//! so the library would signal the keeper's threads. The raw calls change only the caller.
#![allow(unsafe_code)]

use std::os::{fd::AsFd, raw::c_long};

use rustix::fs::{Gid, Uid, fchown};

use crate::{
    isolation::{
        alias::Alias,
        rights::{TaskIds, set_groups},
    },
    protocol,
};

/// The umask of tasks that run as a separate user or in a sandbox. The keeper's own may be stricter; that of a sandbox's thread is 0.
const MASK: libc::mode_t = 0o022;

/// See `TaskIsolation` of the protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Isolation {
    ids: TaskIds,
    /// The group that nobody outside the task has.
    private_group: u32,
    is_sandboxed: bool,
}

impl protocol::Spawn {
    /// The order's private ID, which is one of its groups and, without an account, its user; 0: none.
    pub(crate) fn user(&self) -> u32 {
        self.isolation
            .as_ref()
            .map_or(0, |isolation| isolation.user)
    }

    /// The user of the order's processes, if no process outside the worker's tasks has it; otherwise 0.
    pub(crate) fn private_user(&self) -> u32 {
        if self.account().is_some() {
            0
        } else {
            self.user()
        }
    }

    /// The account that the order asks for.
    pub(crate) fn account(&self) -> Option<&protocol::Account> {
        self.isolation.as_ref()?.account.as_ref()
    }

    /// Refuses an order whose account would give it root, or take away a protection that relies on a private user.
    pub(crate) fn check_account(&self) -> Result<(), &'static str> {
        let Some(account) = self.account() else {
            return Ok(());
        };

        let is_root = account.user == 0 || account.group == 0 || account.groups.contains(&0);
        let has_image = self.sandbox().is_some_and(|spec| !spec.root.is_empty());
        let evades_firewall = self
            .sandbox()
            .is_some_and(|spec| spec.account_user != account.user);

        if is_root {
            Err("an account must have neither root's user nor its group")
        } else if self.user() == 0 {
            Err("an account needs a private group")
        } else if has_image || !self.fork_server.is_empty() {
            Err("an image or a fork server needs a private user, not an account")
        } else if evades_firewall {
            Err("the sandbox of an account must name its user")
        } else {
            Ok(())
        }
    }

    /// The sandbox that the order asks for.
    pub(crate) fn sandbox(&self) -> Option<&protocol::Sandbox> {
        self.isolation.as_ref()?.sandbox.as_ref()
    }
}

impl Isolation {
    /// The isolation that the agent ordered; with `None` the process runs as the keeper does.
    pub fn of(isolation: Option<&protocol::TaskIsolation>) -> Isolation {
        let private_id = isolation.map_or(0, |isolation| isolation.user);
        let account = isolation.and_then(|isolation| isolation.account.as_ref());

        Isolation {
            ids: TaskIds::new(private_id, account),
            private_group: private_id,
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
        self.ids.user != 0
    }

    /// Makes the task's user own a pipe: programs reopen `/dev/stdout` and the like, which only the owner may.
    pub fn own(&self, pipe: impl AsFd) -> rustix::io::Result<()> {
        if !self.is_apart() {
            return Ok(());
        }

        let user = Uid::from_raw(self.ids.user);
        fchown(pipe, Some(user), Some(Gid::from_raw(self.private_group)))
    }

    /// Takes on the user and drops privileges, irreversibly; on false, `errno` says why not.
    ///
    /// # Safety
    ///
    /// For a child that shares its parent's memory, so it makes only system calls. Changing the user clears the
    /// parent-death signal, which the caller must set afterwards.
    pub unsafe fn enter(&self, alias: Option<&Alias>) -> bool {
        if self.is_apart() || self.is_sandboxed {
            // SAFETY: a plain number; it can't fail.
            unsafe { libc::umask(MASK) };
        }
        if !self.is_apart() {
            return alias.is_none_or(|alias| alias.enter() && alias.finish());
        }
        let own = [self.ids.user, self.ids.group];
        let [user, group] = alias
            .map_or(own, |alias| [alias.user, alias.group])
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
        // SAFETY: plain numbers.
        unsafe {
            set_groups(&self.ids.groups)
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
