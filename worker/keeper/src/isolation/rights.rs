//! The IDs of a task's processes, and access to files with exactly their permissions.
#![allow(unsafe_code)]

use std::{io, marker::PhantomData, os::raw::c_long};

use crate::protocol::Account;

/// The user and the groups of a task's processes. The default stands for a task that runs as the worker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TaskIds {
    /// The user; 0: the worker's own.
    pub user: u32,
    /// The primary group.
    pub group: u32,
    /// The supplementary groups.
    pub groups: Vec<u32>,
}

impl TaskIds {
    /// The IDs of a task with this private ID. Under an account, that ID is only a supplementary group.
    pub fn new(private_id: u32, account: Option<&Account>) -> Self {
        let Some(account) = account else {
            return Self {
                user: private_id,
                group: private_id,
                groups: Vec::new(),
            };
        };

        let mut groups = account.groups.clone();
        groups.push(private_id);
        Self {
            user: account.user,
            group: account.group,
            groups,
        }
    }
}

/// A guard that gives this thread the file permissions of a task. A task's files are read under it, since the task may
/// have linked a file that it couldn't read itself. No thread may be started meanwhile: it would inherit these
/// permissions.
#[derive(Debug)]
pub struct Rights {
    has_groups: bool,
    /// Keeps the guard from being `Send`: the permissions apply to one thread only.
    _thread: PhantomData<*const ()>,
}

impl Rights {
    /// Switches to the permissions of a private user, who has no other groups; `None` for user 0, the worker's own.
    pub fn of(user: u32) -> io::Result<Option<Self>> {
        Self::of_task(&TaskIds::new(user, None))
    }

    /// Switches to a task's permissions; `None` for a task that runs as the worker.
    pub fn of_task(ids: &TaskIds) -> io::Result<Option<Self>> {
        if ids.user == 0 {
            return Ok(None);
        }

        if !set_groups(&ids.groups) {
            return Err(io::Error::last_os_error());
        }
        let rights = Self {
            has_groups: !ids.groups.is_empty(),
            _thread: PhantomData,
        };
        set_file_ids(ids.user, ids.group);

        // The calls report no errors, only the previous IDs; an invalid ID reads them without changing them.
        if set_file_ids(u32::MAX, u32::MAX) != (ids.user, ids.group) {
            let problem = format!("this process may not act as user {}", ids.user);
            return Err(io::Error::other(problem));
        }
        Ok(Some(rights))
    }
}

impl Drop for Rights {
    fn drop(&mut self) {
        set_file_ids(0, 0);
        if self.has_groups {
            set_groups(&[]);
        }
    }
}

/// Sets this thread's supplementary groups, without allocating; on false, `errno` says why not.
pub(super) fn set_groups(groups: &[u32]) -> bool {
    // SAFETY: a list of the length given. Unlike the C library's function, the system call changes this thread alone.
    unsafe { libc::syscall(libc::SYS_setgroups, groups.len(), groups.as_ptr()) == 0 }
}

/// Sets this thread's file system user and group; returns the previous ones.
fn set_file_ids(user: u32, group: u32) -> (u32, u32) {
    // SAFETY: plain numbers.
    let set = |call: c_long, id: u32| unsafe { libc::syscall(call, c_long::from(id)) } as u32;
    (
        set(libc::SYS_setfsuid, user),
        set(libc::SYS_setfsgid, group),
    )
}
