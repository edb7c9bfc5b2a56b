//! Looks accounts up through the C library, so that those of LDAP and other directory services are found too.
#![allow(unsafe_code)]

use std::{
    ffi::{CStr, CString},
    io,
    mem::MaybeUninit,
    os::raw::{c_char, c_int},
    ptr,
};

use worker_keeper::protocol;

/// The space for the texts of one entry of the user database.
const ENTRY_BYTES: usize = 64 << 10;
/// The kernel's `NGROUPS_MAX`, less one for a task's private group.
const MAX_GROUPS: usize = 65_535;

/// An account of this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnixAccount {
    /// The login name.
    pub name: String,
    /// The user ID.
    pub user: u32,
    /// The primary group.
    pub group: u32,
    /// All groups, including the primary one.
    pub groups: Vec<u32>,
    /// The home directory. The worker never opens it, since NFS may deny root.
    pub home: String,
    /// The login shell.
    pub shell: String,
}

impl UnixAccount {
    /// The account with this name; `None` if there is none. This may wait for the network.
    pub(super) fn find(name: &str) -> io::Result<Option<Self>> {
        let name = CString::new(name)?;
        let mut entry = MaybeUninit::<libc::passwd>::uninit();
        let mut texts: Vec<c_char> = vec![0; ENTRY_BYTES];
        let mut found: *mut libc::passwd = ptr::null_mut();

        // SAFETY: a null-terminated name, space for an entry, and a buffer of the length given.
        let errno = unsafe {
            libc::getpwnam_r(
                name.as_ptr(),
                entry.as_mut_ptr(),
                texts.as_mut_ptr(),
                texts.len(),
                &raw mut found,
            )
        };
        if errno != 0 {
            return Err(io::Error::from_raw_os_error(errno));
        }
        if found.is_null() {
            return Ok(None);
        }

        // SAFETY: the call has filled the entry.
        let entry = unsafe { entry.assume_init() };
        let text = |field: *mut c_char| {
            if field.is_null() {
                return String::new();
            }
            // SAFETY: the field points to a null-terminated string in `texts`.
            let field = unsafe { CStr::from_ptr(field) };
            field.to_string_lossy().into_owned()
        };

        // Groups list their members by the name in the entry, which may differ from the one asked for, as in case.
        let name = text(entry.pw_name);
        Ok(Some(Self {
            groups: groups_of(&name, entry.pw_gid)?,
            name,
            user: entry.pw_uid,
            group: entry.pw_gid,
            home: text(entry.pw_dir),
            shell: text(entry.pw_shell),
        }))
    }

    /// The account's IDs, in the keeper's protocol.
    pub fn ids(&self) -> protocol::Account {
        protocol::Account {
            user: self.user,
            group: self.group,
            groups: self.groups.clone(),
        }
    }
}

/// The groups that a login of this user gets, ascending.
fn groups_of(name: &str, primary: u32) -> io::Result<Vec<u32>> {
    let name = CString::new(name)?;
    let mut buffer = vec![0_u32; MAX_GROUPS];
    let mut count = MAX_GROUPS as c_int;

    // SAFETY: a null-terminated name, and a buffer of the length given.
    let result =
        unsafe { libc::getgrouplist(name.as_ptr(), primary, buffer.as_mut_ptr(), &raw mut count) };
    if result < 0 {
        let problem = format!("it is in more than {MAX_GROUPS} groups");
        return Err(io::Error::other(problem));
    }

    let mut groups = buffer[..count as usize].to_vec();
    groups.sort_unstable();
    groups.dedup();
    Ok(groups)
}
