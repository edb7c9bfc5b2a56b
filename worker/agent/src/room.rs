//! What is around tasks that have users of their own: what they get, and what is closed to them.
//!
//! An attempt's directory is made as root's, and closed to everybody; so nobody meets what is put there. When all is there
//! it becomes the task's:
//!
//! ```text
//! STATE_DIR            root's; others pass through, and see nothing
//!   tasks/ATTEMPT      root's, open to the task's group: nobody else can pass, and the task can replace nothing in it
//!     stdout, stderr   root's
//!     script           root's, the task may run it
//!     work, home       the task's
//! ```
//!
//! What shares its bytes with a cache or a fork server (a file with another name) stays root's: the task reads it.
#![allow(unsafe_code)]

use std::{
    fs::{self, Permissions},
    io,
    marker::PhantomData,
    os::{
        raw::c_long,
        unix::fs::{MetadataExt, PermissionsExt, lchown},
    },
    path::{Path, PathBuf},
};

use bytes::Bytes;
use rustix::fs::{Dir, Mode, OFlags, flistxattr, fstat};
use walkdir::WalkDir;
use worker_keeper::protocol;

use crate::{
    config::Config,
    inside, removal,
    sweeper::{HOME, SCRIPT, WORK},
    users::HOMES,
};

/// Below the state directory, and what others may do there. All else is closed.
const FOLDERS: [(&str, u32); 5] =
    [("tasks", 0o711), ("servers", 0o711), (HOMES, 0o711), (inside::FOLDER, 0o755), ("cache", 0o700)];

/// That of one attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Room {
    /// User and group; never 0.
    user: u32,
    home: PathBuf,
    /// It is no other task's, and goes with it.
    is_own: bool,
}

/// Lets tasks of other users reach what is theirs below the state directory, and nothing else, once they may pass through
/// that. What this process makes from now on is closed to others.
pub fn open_ways(config: &Config) -> io::Result<()> {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let set = |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode));
    for (name, mode) in FOLDERS {
        let path = config.state_dir.join(name);
        fs::create_dir_all(&path)?;
        set(&path, mode)?;
    }
    if config.scratch.starts_with(&config.state_dir) {
        set(&config.scratch, 0o711)?;
    }
    Ok(())
}

/// The first folder on the way to a place that is closed to others.
pub fn closed_above(place: &Path) -> Option<&Path> {
    let is_open = |folder: &Path| fs::metadata(folder).is_ok_and(|found| found.mode() & 0o001 != 0);
    place.ancestors().skip(1).find(|folder| !is_open(folder))
}

impl Room {
    /// Of a task with a user of its own, in whose directory its home is.
    pub fn of_task(user: u32, directory: &Path) -> Self {
        Self { user, home: directory.join(HOME), is_own: true }
    }

    /// Of tasks that share their owner's user. The home stays: what they have in common is made once.
    pub fn of_owner(user: u32, state_dir: &Path) -> Self {
        Self { user, home: state_dir.join(HOMES).join(user.to_string()), is_own: false }
    }

    /// The number of its user.
    pub fn user(&self) -> u32 {
        self.user
    }

    /// What a user's programs expect, and the agent's own variables would say wrongly.
    pub fn environment(&self) -> Vec<Bytes> {
        let (home, name) = (self.home.display(), format!("task-{}", self.user));
        let mut all = vec![format!("HOME={home}"), format!("USER={name}"), format!("LOGNAME={name}")];
        if self.is_own {
            // What is left in places that all share keeps a user from being given to another task.
            all.push(format!("TMPDIR={home}"));
        }
        all.into_iter().map(Bytes::from).collect()
    }

    /// Gives the task a directory that [is unused](is_unused) and belonged to another task.
    pub fn pass_on(&self, directory: &Path) -> io::Result<()> {
        lchown(directory, None, Some(self.user))?;
        [WORK, HOME].iter().try_for_each(|name| lchown(directory.join(name), Some(self.user), Some(self.user)))
    }

    /// Gives the task its directory, and its scratch directory if it has one. While nothing of it runs.
    pub fn hand_over(&self, directory: &Path, scratch: Option<&Path>) -> io::Result<()> {
        match fs::create_dir(&self.home) {
            Ok(()) => give(&self.home, self.user)?,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && !self.is_own => {}
            Err(error) => return Err(error),
        }
        scratch.map_or(Ok(()), |scratch| give(scratch, self.user))?;
        give(&directory.join(WORK), self.user)?;
        let script = directory.join(SCRIPT);
        if script.exists() {
            show(&script, self.user)?;
        }
        // Last: until now nobody could pass.
        lchown(directory, None, Some(self.user))?;
        fs::set_permissions(directory, Permissions::from_mode(0o710))
    }
}

/// The words in which the keeper is told of a user and a sandbox; user 0: its own.
pub fn around(user: u32, sandbox: Option<&protocol::Sandbox>) -> Option<protocol::Room> {
    (user != 0).then(|| protocol::Room { user, sandbox: sandbox.cloned(), alias: None })
}

/// Makes a folder a user's, with all that is in it and nowhere else. Nobody but this process may be able to reach it.
fn give(folder: &Path, user: u32) -> io::Result<()> {
    for entry in WalkDir::new(folder).contents_first(true) {
        let entry = entry?;
        let facts = entry.metadata()?;
        if !facts.is_file() || facts.nlink() == 1 {
            lchown(entry.path(), Some(user), Some(user))?;
        }
    }
    fs::set_permissions(folder, Permissions::from_mode(0o700))
}

/// Lets a user read a file or a folder, and whatever is in it, and change nothing.
pub fn show(path: &Path, user: u32) -> io::Result<()> {
    for entry in WalkDir::new(path).contents_first(true) {
        let entry = entry?;
        let own = entry.metadata()?.mode() & 0o700;
        lchown(entry.path(), None, Some(user))?;
        fs::set_permissions(entry.path(), Permissions::from_mode(own | (own & 0o500) >> 3))?;
    }
    Ok(())
}

/// Takes a directory back that was handed over, once nothing of its task runs: empty, and without whatever its user has
/// said about files to come. Its spools stay.
pub fn take_back(directory: &Path) -> io::Result<()> {
    for name in [WORK, HOME] {
        removal::remove_tree(&directory.join(name))?;
    }
    lchown(directory, None, Some(0))?;
    fs::create_dir(directory.join(WORK))?;
    fs::set_permissions(directory, fs::symlink_metadata(directory.join(WORK))?.permissions())
}

/// Whether a task has left its working directory and its home as it got them: empty, private, and without extended
/// attributes such as a default ACL.
pub fn is_unused(directory: &Path) -> bool {
    let is_unused = |name| -> io::Result<bool> {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::NOATIME | OFlags::CLOEXEC;
        let folder = rustix::fs::open(directory.join(name), flags, Mode::empty())?;
        Ok(fstat(&folder)?.st_mode & 0o7777 == 0o700
            && flistxattr(&folder, &mut [0_u8; 0])? == 0
            // The first two are `.` and `..`.
            && Dir::new(folder)?.take(3).collect::<Result<Vec<_>, _>>()?.len() == 2)
    };
    [HOME, WORK].into_iter().all(|name| is_unused(name).unwrap_or(false))
}

/// This thread with the rights of a task's user, as far as files go, until this is dropped. What a task has left is read so:
/// it may have put a name there of a file that it could never read itself. No thread may be started meanwhile: it would
/// keep these rights.
#[derive(Debug)]
pub struct Rights {
    /// Of this thread alone.
    _thread: PhantomData<*const ()>,
}

impl Rights {
    /// Takes them; none for user 0, whose tasks are the worker's own.
    pub fn of(user: u32) -> io::Result<Option<Self>> {
        if user == 0 {
            return Ok(None);
        }
        // SAFETY: plain numbers, and no groups at a null pointer. The system's own calls change this thread alone.
        if unsafe { libc::syscall(libc::SYS_setgroups, 0 as c_long, 0 as c_long) } != 0 {
            return Err(io::Error::last_os_error());
        }
        let rights = Self { _thread: PhantomData };
        set_files_user(user);
        // They only tell who it was before, and a number that nobody has changes nothing.
        if set_files_user(u32::MAX) != (user, user) {
            return Err(io::Error::other(format!("this process may not act as user {user}")));
        }
        Ok(Some(rights))
    }
}

impl Drop for Rights {
    fn drop(&mut self) {
        set_files_user(0);
    }
}

/// Who this thread is for files, user and group; who it was.
fn set_files_user(id: u32) -> (u32, u32) {
    // SAFETY: plain numbers.
    let set = |call| unsafe { libc::syscall(call, c_long::from(id)) } as u32;
    (set(libc::SYS_setfsuid), set(libc::SYS_setfsgid))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::files;

    const USER: u32 = 2_000_997_001;

    fn owner(path: &Path) -> (u32, u32, u32) {
        let found = fs::symlink_metadata(path).unwrap();
        (found.uid(), found.gid(), found.mode() & 0o777)
    }

    #[test]
    fn a_task_gets_its_own_and_not_what_it_shares() {
        if !rustix::process::geteuid().is_root() {
            return eprintln!("SKIPPED: only root can give files away");
        }
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("1.0.1");
        fs::create_dir_all(directory.join("work/deep")).unwrap();
        let own = ["work/own", "work/deep/own"].map(|name| directory.join(name));
        own.iter().for_each(|file| fs::write(file, "x").unwrap());
        for (name, mode) in [("cached", 0o444), ("1.0.1/script", 0o700), ("1.0.1/stdout", 0o600)] {
            files::write(&root.path().join(name), b"x", mode).unwrap();
        }
        fs::hard_link(root.path().join("cached"), directory.join("work/input")).unwrap();
        let room = Room::of_task(USER, &directory);
        room.hand_over(&directory, None).unwrap();
        assert_eq!(owner(&directory), (0, USER, 0o710));
        for name in ["work", "home"] {
            assert_eq!(owner(&directory.join(name)), (USER, USER, 0o700));
        }
        own.iter().for_each(|file| assert_eq!(owner(file).0, USER));
        assert_eq!(owner(&directory.join("work/input")), (0, 0, 0o444));
        assert_eq!(owner(&directory.join("script")), (0, USER, 0o750));
        assert_eq!(owner(&directory.join("stdout")), (0, 0, 0o600));
        take_back(&directory).unwrap();
        assert_eq!((owner(&directory).1, owner(&directory.join("work")).0), (0, 0));
        assert!(!directory.join("home").exists() && directory.join("stdout").exists());
    }

    #[test]
    fn what_a_user_may_not_read_is_not_read_for_it() {
        if !rustix::process::geteuid().is_root() {
            return eprintln!("SKIPPED: only root can act as others");
        }
        let root = tempfile::tempdir().unwrap();
        fs::set_permissions(root.path(), Permissions::from_mode(0o755)).unwrap();
        let secret = root.path().join("secret");
        files::write(&secret, b"x", 0o600).unwrap();
        let together = std::sync::Barrier::new(2);
        std::thread::scope(|scope| {
            let other = scope.spawn(|| {
                together.wait();
                files::open(&secret)
            });
            let rights = Rights::of(USER).unwrap();
            together.wait();
            other.join().unwrap().expect("it has its own rights");
            assert_eq!(files::open(&secret).unwrap_err().kind(), io::ErrorKind::PermissionDenied);
            drop(rights);
            files::open(&secret).unwrap();
        });
        assert!(Rights::of(0).unwrap().is_none());
    }

    #[test]
    fn a_way_is_open_only_if_every_folder_is() {
        let root = tempfile::tempdir().unwrap();
        let place = root.path().join("a/b");
        fs::create_dir_all(&place).unwrap();
        fs::set_permissions(root.path(), Permissions::from_mode(0o700)).unwrap();
        assert_eq!(closed_above(&place), Some(root.path()));
        fs::set_permissions(root.path(), Permissions::from_mode(0o711)).unwrap();
        assert_eq!(closed_above(&place), None);
    }
}
