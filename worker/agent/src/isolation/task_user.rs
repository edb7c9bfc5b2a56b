//! File ownership and permissions for tasks that run as separate users.
//!
//! An attempt's directory is created as root's and closed to all others, so that no task can interfere with staging.
//! When it is complete it is handed over to the task:
//!
//! ```text
//! STATE_DIR            root's; others pass through, and see nothing
//!   tasks/ATTEMPT      root's, open to the task's group: nobody else can pass, and the task can replace nothing in it
//!     stdout, stderr   root's
//!     script           root's, the task may run it
//!     work, home       the task's
//! ```
//!
//! A file that is hard-linked to the cache or to a fork server stays root's; the task can only read it.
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
    attempt::{
        cleanup::{HOME, SCRIPT, WORK},
        task_proxy,
    },
    config::Config,
    isolation::users::{HOMES, homes},
};

/// The folders of the state directory, with their modes. Everything else is closed to other users.
const FOLDERS: [(&str, u32); 5] = [
    ("tasks", 0o711),
    ("servers", 0o711),
    (HOMES, 0o711),
    (task_proxy::FOLDER, 0o755),
    ("cache", 0o700),
];

/// The user and the home directory of one attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskUser {
    /// User and group; never 0.
    user: u32,
    home: PathBuf,
    /// Whether the user and the home belong to this task alone; the home then ends with the task.
    is_own: bool,
}

/// Sets the modes that let tasks of other users reach their own files in the state directory, and nothing else. Also
/// sets the umask, so that files which this process creates from now on are private.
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

/// The nearest ancestor of a path that other users can't traverse.
pub fn closed_above(place: &Path) -> Option<&Path> {
    let is_open = |folder: &Path| fs::metadata(folder).is_ok_and(|found| found.mode() & 0o001 != 0);
    place.ancestors().skip(1).find(|folder| !is_open(folder))
}

impl TaskUser {
    /// The user and home of a task with a user of its own; the home is in the attempt's directory.
    pub fn of_task(user: u32, directory: &Path) -> Self {
        Self {
            user,
            home: directory.join(HOME),
            is_own: true,
        }
    }

    /// The user and home of tasks that share their owner's user. The home persists from task to task.
    pub fn of_owner(user: u32, state_dir: &Path) -> Self {
        Self {
            user,
            home: homes::of(state_dir, user),
            is_own: false,
        }
    }

    /// The user id.
    pub fn user(&self) -> u32 {
        self.user
    }

    /// The variables that describe the task's user; the agent's own values would be wrong.
    pub fn environment(&self) -> Vec<Bytes> {
        let home = self.home.display();
        let name = format!("task-{}", self.user);
        let mut all = vec![
            format!("HOME={home}"),
            format!("USER={name}"),
            format!("LOGNAME={name}"),
        ];
        if self.is_own {
            // Files left in shared temporary folders would keep the user from being reused.
            all.push(format!("TMPDIR={home}"));
        }
        all.into_iter().map(Bytes::from).collect()
    }

    /// Gives the task a directory that [is unused](is_unused) and belonged to another task.
    pub fn pass_on(&self, directory: &Path) -> io::Result<()> {
        lchown(directory, None, Some(self.user))?;
        [WORK, HOME]
            .iter()
            .try_for_each(|name| lchown(directory.join(name), Some(self.user), Some(self.user)))
    }

    /// Gives the task its directory, and its scratch directory if it has one. Call it before the task starts.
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
        // This comes last, because it opens the directory to the task.
        lchown(directory, None, Some(self.user))?;
        fs::set_permissions(directory, Permissions::from_mode(0o710))
    }
}

/// A user and a sandbox in the keeper's protocol; `None` for user 0, the keeper's own.
pub fn isolation(
    user: u32,
    sandbox: Option<&protocol::Sandbox>,
) -> Option<protocol::TaskIsolation> {
    (user != 0).then(|| protocol::TaskIsolation {
        user,
        sandbox: sandbox.cloned(),
        alias: None,
    })
}

/// Recursively gives a folder to a user, except hard-linked files. No other process may have access meanwhile.
pub fn give(folder: &Path, user: u32) -> io::Result<()> {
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
        fs::set_permissions(
            entry.path(),
            Permissions::from_mode(own | (own & 0o500) >> 3),
        )?;
    }
    Ok(())
}

/// Takes an attempt's directory back once all its processes are gone. The home is removed and the working directory
/// recreated, which also drops default ACLs. The spools stay.
pub fn take_back(directory: &Path) -> io::Result<()> {
    for name in [WORK, HOME] {
        worker_keeper::remove_tree(&directory.join(name))?;
    }
    lchown(directory, None, Some(0))?;
    fs::create_dir(directory.join(WORK))?;
    fs::set_permissions(
        directory,
        fs::symlink_metadata(directory.join(WORK))?.permissions(),
    )
}

/// Whether a task has left its working directory and its home as it got them: empty, private, and without extended
/// attributes such as a default ACL.
pub fn is_unused(directory: &Path) -> bool {
    let is_unused = |name| -> io::Result<bool> {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::NOATIME | OFlags::CLOEXEC;
        let folder = rustix::fs::open(directory.join(name), flags, Mode::empty())?;
        Ok(fstat(&folder)?.st_mode & 0o7777 == 0o700
            && flistxattr(&folder, &mut [0_u8; 0])? == 0
            // The first two entries are `.` and `..`.
            && Dir::new(folder)?.take(3).collect::<Result<Vec<_>, _>>()?.len() == 2)
    };
    [HOME, WORK]
        .into_iter()
        .all(|name| is_unused(name).unwrap_or(false))
}

/// A guard that gives this thread the file permissions of a task's user. A task's files are read under it, since the
/// task may have linked a file that it couldn't read itself. No thread may be started meanwhile: it would inherit these
/// permissions.
#[derive(Debug)]
pub struct Rights {
    /// Keeps the guard from being `Send`: the permissions apply to one thread only.
    _thread: PhantomData<*const ()>,
}

impl Rights {
    /// Switches to the user's permissions; `None` for user 0, whose tasks run as the worker.
    pub fn of(user: u32) -> io::Result<Option<Self>> {
        if user == 0 {
            return Ok(None);
        }
        // SAFETY: plain numbers, and no groups at a null pointer. The system's own calls change this thread alone.
        if unsafe { libc::syscall(libc::SYS_setgroups, 0 as c_long, 0 as c_long) } != 0 {
            return Err(io::Error::last_os_error());
        }
        let rights = Self {
            _thread: PhantomData,
        };
        set_files_user(user);
        // The calls report no errors, only the previous ids; an invalid id reads them without changing them.
        if set_files_user(u32::MAX) != (user, user) {
            return Err(io::Error::other(format!(
                "this process may not act as user {user}"
            )));
        }
        Ok(Some(rights))
    }
}

impl Drop for Rights {
    fn drop(&mut self) {
        set_files_user(0);
    }
}

/// Sets this thread's file system user and group; returns the previous ones.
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
        if !test_needs::Need::OtherUsers.is_met() {
            return;
        }
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("1.0.1");
        fs::create_dir_all(directory.join("work/deep")).unwrap();
        let own = ["work/own", "work/deep/own"].map(|name| directory.join(name));
        own.iter().for_each(|file| fs::write(file, "x").unwrap());
        for (name, mode) in [
            ("cached", 0o444),
            ("1.0.1/script", 0o700),
            ("1.0.1/stdout", 0o600),
        ] {
            files::write(&root.path().join(name), b"x", mode).unwrap();
        }
        fs::hard_link(root.path().join("cached"), directory.join("work/input")).unwrap();
        let task_user = TaskUser::of_task(USER, &directory);
        task_user.hand_over(&directory, None).unwrap();
        assert_eq!(owner(&directory), (0, USER, 0o710));
        for name in ["work", "home"] {
            assert_eq!(owner(&directory.join(name)), (USER, USER, 0o700));
        }
        own.iter().for_each(|file| assert_eq!(owner(file).0, USER));
        assert_eq!(owner(&directory.join("work/input")), (0, 0, 0o444));
        assert_eq!(owner(&directory.join("script")), (0, USER, 0o750));
        assert_eq!(owner(&directory.join("stdout")), (0, 0, 0o600));
        take_back(&directory).unwrap();
        assert_eq!(
            (owner(&directory).1, owner(&directory.join("work")).0),
            (0, 0)
        );
        assert!(!directory.join("home").exists());
        assert!(directory.join("stdout").exists());
    }

    #[test]
    fn what_a_user_may_not_read_is_not_read_for_it() {
        if !test_needs::Need::OtherUsers.is_met() {
            return;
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
            assert_eq!(
                files::open(&secret).unwrap_err().kind(),
                io::ErrorKind::PermissionDenied
            );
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
