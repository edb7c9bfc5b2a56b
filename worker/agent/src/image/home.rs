//! A writable `$HOME` in an image that sets it.
//!
//! An image is read-only, and its files belong to no task. So the task gets its own copy of the image's home, mounted at
//! the same path. Entries that are too large to copy for each task, such as a Conda installation, are mounted read-only.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{DirBuilderExt, symlink},
    },
    path::{Path, PathBuf},
};

use proto::v1::JobSpec;
use rustix::fs::{OFlags, ResolveFlags};
use walkdir::WalkDir;
use worker_keeper::{TEMPORARY, protocol::Mount};

use super::{Pulled, root};
use crate::{
    attempt::{cleanup::HOME, launch::Launch},
    files,
    isolation::task_user,
};

/// The copy, in the attempt's directory. Its parent stays the worker's alone: other processes of a shared user could
/// otherwise put links into the copy while the keeper mounts paths in it.
const COPY: &str = "image/home";
/// The most entries and bytes that are copied for a task.
const MAX_COPIED: Budget = Budget { entries: 2_000, bytes: 16 << 20 };
/// The most read-only mounts in a home. With more, the task gets an empty home at another path.
const MAX_MOUNTS: usize = 256;

#[derive(Clone, Copy)]
struct Budget {
    entries: u64,
    bytes: u64,
}

impl Pulled {
    /// Makes the launch's `HOME` writable if it is a path in the image. `directory` is the attempt's.
    pub async fn add_home(&mut self, spec: &JobSpec, launch: &mut Launch, directory: &Path) -> io::Result<()> {
        let named = launch.env.iter().find_map(|entry| str::from_utf8(entry.strip_prefix(b"HOME=")?).ok());
        let (Some(named), Some(sandbox)) = (named.map(PathBuf::from), &mut self.room.sandbox) else { return Ok(()) };
        let is_shared = sandbox.writable.iter().chain(&sandbox.readable).any(|path| named.starts_with(path));
        if is_shared || TEMPORARY.iter().any(|path| named.starts_with(path)) {
            return Ok(());
        }
        let (tree, user) = (self.root.folder.join(root::TREE), self.room.user);
        let (copy, empty) = (directory.join(COPY), directory.join(HOME));
        let mounts = tokio::task::spawn_blocking(move || fill(&tree, &named, &copy, user)).await??;
        if mounts.is_empty() && !spec.env.contains_key("HOME") {
            if !empty.exists() {
                make_private(&empty)?;
                give(&empty, user)?;
            }
            launch.add(vec![format!("HOME={}", empty.display()).into()]);
        }
        sandbox.mounts.extend(mounts);
        // All tasks of a fork server share one sandbox.
        launch.fork_server = None;
        Ok(())
    }
}

/// Makes `home` a copy of the image's directory `named`, and returns the mounts that put it there; none if the image has
/// no such directory.
fn fill(tree: &Path, named: &Path, home: &Path, user: u32) -> io::Result<Vec<Mount>> {
    make_private(home)?;
    let tree = &tree.canonicalize()?;
    let mut mounts = Vec::new();
    if let Some(original) = resolve(tree, named) {
        let mount = |source: &Path, place: &Path, writable| Mount {
            source: source.to_string_lossy().into_owned(),
            target: Path::new("/").join(place.strip_prefix(tree).unwrap_or(place)).to_string_lossy().into_owned(),
            writable,
        };
        let (mut budget, mut large) = (MAX_COPIED, Vec::new());
        copy_entries(&original, home, true, &mut budget, &mut large)?;
        if large.len() <= MAX_MOUNTS {
            mounts.push(mount(home, &original, true));
            mounts.extend(large.iter().map(|entry| mount(entry, entry, false)));
        }
    }
    give(home, user)?;
    Ok(mounts)
}

fn make_private(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

/// User 0 is the worker's own.
fn give(directory: &Path, user: u32) -> io::Result<()> {
    if user == 0 { Ok(()) } else { task_user::give(directory, user) }
}

/// The machine's path, without links, of a directory in the image other than its root.
fn resolve(tree: &Path, named: &Path) -> Option<PathBuf> {
    let path = named.as_os_str().as_encoded_bytes();
    let opened =
        root::open(&files::directory(tree).ok()?, path, OFlags::DIRECTORY, ResolveFlags::NO_MAGICLINKS).ok()?;
    let real = fs::read_link(format!("/proc/self/fd/{}", opened.as_raw_fd())).ok()?;
    (real.starts_with(tree) && real != tree).then_some(real)
}

/// Copies the entries of a directory that fit into the budget, hidden ones first, and adds the others to `large`. At the
/// top, a large hidden directory such as `.cache` is split up likewise, since programs create their files there.
fn copy_entries(from: &Path, to: &Path, is_top: bool, budget: &mut Budget, large: &mut Vec<PathBuf>) -> io::Result<()> {
    let is_hidden = |entry: &fs::DirEntry| entry.file_name().as_encoded_bytes().starts_with(b".");
    let mut entries: Vec<fs::DirEntry> = fs::read_dir(from)?.collect::<io::Result<_>>()?;
    entries.sort_by_key(|entry| (!is_hidden(entry), entry.file_name()));
    for entry in entries {
        let (original, copy, kind) = (entry.path(), to.join(entry.file_name()), entry.file_type()?);
        if large.len() > MAX_MOUNTS {
            break;
        }
        // A link must never be the source of a mount: the keeper would follow it on the machine.
        if kind.is_symlink() {
            symlink(fs::read_link(original)?, copy)?;
        } else if let Some(left) = budget.after(&original) {
            *budget = left;
            copy_tree(&original, &copy)?;
        } else if is_top && kind.is_dir() && is_hidden(&entry) {
            fs::create_dir(&copy)?;
            copy_entries(&original, &copy, false, budget, large)?;
        } else {
            large.push(original);
        }
    }
    Ok(())
}

impl Budget {
    /// The budget that remains after a file or a directory; `None` if that doesn't fit.
    fn after(self, path: &Path) -> Option<Self> {
        WalkDir::new(path).into_iter().try_fold(self, |left, entry| {
            let bytes = entry.ok()?.metadata().ok()?.len();
            Some(Self { entries: left.entries.checked_sub(1)?, bytes: left.bytes.checked_sub(bytes)? })
        })
    }
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    for entry in WalkDir::new(from) {
        let entry = entry?;
        // Joining an empty path would add a slash.
        let copy: PathBuf = to.iter().chain(entry.path().strip_prefix(from).map_err(io::Error::other)?).collect();
        if entry.file_type().is_dir() {
            fs::create_dir(copy)?;
        } else if entry.file_type().is_symlink() {
            symlink(fs::read_link(entry.path())?, copy)?;
        } else {
            fs::copy(entry.path(), &copy)?;
            // Python's compiled modules are valid only with the times of their sources.
            File::open(copy)?.set_modified(entry.metadata()?.modified()?)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn small_entries_are_copied_and_large_ones_are_mounted() {
        let folder = tempfile::tempdir().unwrap();
        let (tree, home) = (folder.path().join("tree"), folder.path().join("home"));
        for (path, bytes) in [(".bashrc", 1), (".cache/pip/a", 1), (".cache/model", 1 << 30), ("conda/lib", 1 << 30)] {
            let path = tree.join("users/app").join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            File::create(path).unwrap().set_len(bytes).unwrap();
        }
        symlink("/users", tree.join("home")).unwrap();
        symlink("/etc", tree.join("users/app/link")).unwrap();
        let mounts = fill(&tree, Path::new("/home/app"), &home, 0).unwrap();
        let mounts: Vec<_> = mounts.iter().map(|mount| (mount.target.as_str(), mount.writable)).collect();
        assert_eq!(mounts, [("/users/app", true), ("/users/app/.cache/model", false), ("/users/app/conda", false)]);
        assert!(
            home.join(".bashrc").is_file() && home.join(".cache/pip/a").is_file() && home.join("link").is_symlink()
        );
        for elsewhere in ["/", "/nonexistent", "/home/app/link"] {
            assert_eq!(fill(&tree, Path::new(elsewhere), &folder.path().join("other"), 0).unwrap(), []);
        }
    }
}
