//! File access that is confined to one directory.

use std::{
    fs::{self, File},
    io,
    os::{fd::OwnedFd, unix::fs::MetadataExt},
    path::Path,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use rustix::fs::{
    AtFlags, CWD, Mode, OFlags, ResolveFlags, linkat, openat, openat2, renameat, unlinkat,
};
use worker_core::outputs::parts;

use crate::files;

/// Inputs are read-only: without reflinks they are hard links to the cache's files.
const INPUT_MODE: u32 = 0o444;

/// Places cached files, and remembers whether the file system shares blocks: each try costs a file that is made and deleted.
#[derive(Default)]
pub(super) struct Placer {
    lacks_reflinks: AtomicBool,
}

impl Placer {
    /// Like [`place`]; it may take as long as a copy.
    pub fn place(&self, source: &Path, directory: &Path, path: &str) -> io::Result<()> {
        place(source, directory, path).map(|way| {
            self.lacks_reflinks
                .store(way == PlacementMethod::HardLink, Relaxed)
        })
    }

    /// Makes a hard link at a free name in a folder that exists, where nothing better can be had. Returns whether it did.
    pub fn link(&self, source: &Path, directory: &Path, path: &str) -> bool {
        let parts = parts(path)
            .filter(|_| self.lacks_reflinks.load(Relaxed))
            .unwrap_or_default();
        let Some((name, folders)) = parts.split_last() else {
            return false;
        };
        let folder = files::directory(&directory.join(folders.join("/")));
        folder.is_ok_and(|folder| linkat(CWD, source, folder, *name, AtFlags::empty()).is_ok())
    }
}

/// The method by which a file was placed.
#[derive(Debug, PartialEq, Eq)]
enum PlacementMethod {
    Reflink,
    HardLink,
    Copy,
}

/// Puts the content of `source` at `path` below `directory`, making folders; what was there is replaced. No
/// symbolic link on the way is followed.
fn place(source: &Path, directory: &Path, path: &str) -> io::Result<PlacementMethod> {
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

/// Shares blocks where the file system can; else shares the file; else copies it.
fn put(source: &Path, folder: &OwnedFd, name: &str) -> io::Result<PlacementMethod> {
    let mut from = files::open(source)?;
    // The name itself may be as long as names can be.
    let temporary = format!(".{}.staging", blake3::hash(name.as_bytes()));
    remove(folder, &temporary)?;
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mode = Mode::from_raw_mode(INPUT_MODE | (from.metadata()?.mode() & 0o111));
    let mut to = File::from(openat(folder, &temporary, flags, mode)?);
    if rustix::fs::ioctl_ficlone(&to, &from).is_ok() {
        renameat(folder, &temporary, folder, name)?;
        return Ok(PlacementMethod::Reflink);
    }
    if linkat(CWD, source, folder, name, AtFlags::empty()).is_ok() {
        unlinkat(folder, &temporary, AtFlags::empty())?;
        return Ok(PlacementMethod::HardLink);
    }
    io::copy(&mut from, &mut to)?;
    renameat(folder, &temporary, folder, name)?;
    Ok(PlacementMethod::Copy)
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
            place(
                &root.path().join("source"),
                &root.path().join("task"),
                "a/b/c",
            )
            .unwrap();
        }
        assert_eq!(
            fs::read_to_string(root.path().join("task/a/b/c")).unwrap(),
            "content"
        );
        assert_eq!(
            fs::read_dir(root.path().join("task/a/b")).unwrap().count(),
            1
        );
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
        assert_eq!(
            fs::read_dir(root.path().join("outside")).unwrap().count(),
            0
        );
        open_beneath(&task, "file").unwrap_err();
        // A link is replaced, not written through.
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
