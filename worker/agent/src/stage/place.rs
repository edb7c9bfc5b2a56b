//! File access that is confined to one directory.

use std::{
    fs::{self, File},
    io,
    os::fd::OwnedFd,
    path::Path,
};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, ResolveFlags, linkat, openat, openat2, renameat, unlinkat};
use worker_core::outputs::parts;

use crate::files;

/// Inputs are read-only: without reflinks they are hard links to the cache's files.
const INPUT_MODE: Mode = Mode::from_raw_mode(0o444);

/// Puts the content of `source` at `path` below `directory`, making folders; what was there is replaced. No
/// symbolic link on the way is followed.
pub(super) fn place(source: &Path, directory: &Path, path: &str) -> io::Result<()> {
    let parts = parts(path).ok_or(io::ErrorKind::InvalidInput)?;
    let (name, folders) = parts.split_last().ok_or(io::ErrorKind::InvalidInput)?;
    let folder = files::folders(directory, folders)?;
    remove(&folder, name)?;
    put(source, &folder, name)
}

fn remove(folder: &OwnedFd, name: &str) -> io::Result<()> {
    match unlinkat(folder, name, AtFlags::empty()) {
        Ok(()) | Err(rustix::io::Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Tries a reflink, then a hard link, then a copy.
fn put(source: &Path, folder: &OwnedFd, name: &str) -> io::Result<()> {
    let mut from = files::open(source)?;
    let temporary = format!(".{name}.staging");
    remove(folder, &temporary)?;
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mut to = File::from(openat(folder, &temporary, flags, INPUT_MODE)?);
    if rustix::fs::ioctl_ficlone(&to, &from).is_ok() {
        return Ok(renameat(folder, &temporary, folder, name)?);
    }
    if linkat(CWD, source, folder, name, AtFlags::empty()).is_ok() {
        return Ok(unlinkat(folder, &temporary, AtFlags::empty())?);
    }
    io::copy(&mut from, &mut to)?;
    Ok(renameat(folder, &temporary, folder, name)?)
}

/// Opens a file for reading; links are followed only as long as they lead to what is below `directory`.
pub(super) fn open_beneath(directory: &Path, path: &str) -> io::Result<File> {
    let folder = files::directory(directory)?;
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    match openat2(&folder, path, flags, Mode::empty(), resolve) {
        // `RESOLVE_BENEATH` rejects every absolute link, even one that stays inside.
        Err(rustix::io::Errno::XDEV) if leads_inside(directory, &directory.join(path))? => {
            let real = fs::canonicalize(directory.join(path))?;
            let inside = real.strip_prefix(directory).map_err(io::Error::other)?;
            let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
            Ok(openat2(&folder, inside, flags, Mode::empty(), resolve)?.into())
        }
        opened => Ok(opened?.into()),
    }
}

/// Whether what is at a path, behind all links, is `directory` or below it.
pub(super) fn leads_inside(directory: &Path, path: &Path) -> io::Result<bool> {
    Ok(fs::canonicalize(path)?.starts_with(directory))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn only_paths_that_stay_below_have_parts() {
        assert_eq!(parts("a/./b//c"), Some(vec!["a", "b", "c"]));
        assert_eq!(parts("./a"), Some(vec!["a"]));
        for wrong in ["", ".", "/a", "..", "a/../b", "../a", "a\0b"] {
            assert_eq!(parts(wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn a_file_is_placed_in_folders_that_are_made() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("source"), "content").unwrap();
        fs::create_dir(root.path().join("task")).unwrap();
        for _ in 0..2 {
            place(&root.path().join("source"), &root.path().join("task"), "a/b/c").unwrap();
        }
        assert_eq!(fs::read_to_string(root.path().join("task/a/b/c")).unwrap(), "content");
        assert_eq!(fs::read_dir(root.path().join("task/a/b")).unwrap().count(), 1);
    }

    #[test]
    fn a_link_out_of_the_directory_is_not_followed() {
        let root = tempfile::tempdir().unwrap();
        let task = root.path().join("task");
        fs::create_dir_all(&task).unwrap();
        fs::create_dir(root.path().join("outside")).unwrap();
        fs::write(root.path().join("source"), "content").unwrap();
        symlink("../outside", task.join("link")).unwrap();
        symlink("../source", task.join("file")).unwrap();

        place(&root.path().join("source"), &task, "link/c").unwrap_err();
        assert_eq!(fs::read_dir(root.path().join("outside")).unwrap().count(), 0);
        open_beneath(&task, "file").unwrap_err();
        // What is a link is replaced, not written through.
        symlink("../outside/x", task.join("x")).unwrap();
        place(&root.path().join("source"), &task, "x").unwrap();
        assert!(!root.path().join("outside/x").exists());

        symlink("x", task.join("inside")).unwrap();
        open_beneath(&task, "inside").unwrap();
        symlink(task.join("x"), task.join("absolute")).unwrap();
        open_beneath(&task, "absolute").unwrap();
        symlink(root.path().join("source"), task.join("away")).unwrap();
        open_beneath(&task, "away").unwrap_err();
    }
}
