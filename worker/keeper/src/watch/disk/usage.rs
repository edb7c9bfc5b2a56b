//! Disk shortages, and the usage of folders.

use std::{
    ffi::OsStr,
    fs,
    os::{
        fd::{AsFd, BorrowedFd},
        unix::{ffi::OsStrExt, fs::MetadataExt},
    },
    path::Path,
};

use rustix::{
    fs::{
        AtFlags, CWD, Dir, DirEntry, FileType, Mode, OFlags, ResolveFlags, Statx, StatxAttributes,
        openat, openat2, statvfs,
    },
    io::Errno,
    path::Arg,
};
use worker_core::disk_reserve;

use crate::{protocol::Disk, system::lookups};

/// Folders that are nested deeper than this count as larger than any limit; else they could hide files.
const MAX_DEPTH: usize = 512;
/// Folders with more entries than this also count as larger than any limit, which bounds a walk.
const MAX_ENTRIES: usize = 20_000_000;
/// The entries of a [`Walk::Brief`].
const MAX_BRIEF_WALK_ENTRIES: usize = 10_000;
/// A twentieth of a disk's inodes is to stay free, and at most so many.
const RESERVED_FILES: u64 = 100_000;

/// The resources that a disk can run out of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Unit {
    Bytes,
    Files,
}

impl Unit {
    /// The usage of a file of this size, in this unit.
    pub fn of_file(self, bytes: u64) -> u64 {
        match self {
            Self::Bytes => bytes,
            Self::Files => 1,
        }
    }
}

/// The extent to which a folder is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Walk {
    Whole,
    /// Only the first entries count, for a caller that must not be held up.
    Brief,
}

/// A disk that has less free than its reserve. All amounts are in its unit.
#[derive(Debug)]
pub(super) struct Shortage {
    pub device: u64,
    pub unit: Unit,
    pub reserve: u64,
    pub used: u64,
}

impl Shortage {
    /// The shortages of the disk that holds a path.
    pub fn at(path: &Path) -> Vec<Self> {
        let (Ok(disk), Some(device)) = (statvfs(path), device_of(path)) else {
            return Vec::new();
        };
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        // A file system without a limit on inodes reports a total of 0, and so has no reserve.
        let amounts = [
            (
                Unit::Bytes,
                bytes(disk.f_blocks),
                bytes(disk.f_bavail),
                disk_reserve(bytes(disk.f_blocks)),
            ),
            (
                Unit::Files,
                disk.f_files,
                disk.f_favail,
                RESERVED_FILES.min(disk.f_files / 20),
            ),
        ];
        let short = amounts
            .into_iter()
            .filter(|(_, _, free, reserve)| free < reserve);
        short
            .map(|(unit, total, free, reserve)| Self {
                device,
                unit,
                reserve,
                used: total - free,
            })
            .collect()
    }

    /// The shortages of the disks that a task writes to.
    pub fn around(disk: &Disk) -> Vec<Self> {
        [&disk.directory, &disk.scratch]
            .into_iter()
            .flat_map(|path| Self::at(Path::new(path)))
            .collect()
    }

    /// A folder's usage of this disk; 0 if it is missing or on another.
    pub fn held(&self, folder: impl AsRef<Path>, walk: Walk) -> u64 {
        let folder = folder.as_ref();
        if device_of(folder) == Some(self.device) {
            measure(folder, self.unit, walk)
        } else {
            0
        }
    }

    /// The usage of a task's own folders and its `deleted` files beyond its reservation.
    pub fn unreserved(&self, disk: &Disk, deleted: u64, walk: Walk) -> u64 {
        let has_reserved =
            self.unit == Unit::Bytes && device_of(&disk.scratch) == Some(self.device);
        let reserved = if has_reserved {
            disk.scratch_mib.saturating_mul(1 << 20)
        } else {
            0
        };
        let named = self
            .held(&disk.directory, walk)
            .saturating_add(self.held(&disk.moved_directory, walk))
            .saturating_add(self.held(&disk.scratch, walk));
        named.saturating_add(deleted).saturating_sub(reserved)
    }

    /// The reason and the way out, for the owner of the task that is blamed.
    pub fn explain(&self, holder: &str) -> String {
        match self.unit {
            Unit::Bytes => format!(
                "the worker's disk is nearly full, and {holder} holds the most of it without a reservation; \
                 ask for space with --scratch"
            ),
            Unit::Files => {
                format!(
                    "the worker's disk is nearly out of inodes, and {holder} has the most; write fewer files"
                )
            }
        }
    }
}

pub(super) fn device_of(path: impl AsRef<Path>) -> Option<u64> {
    Some(fs::metadata(path).ok()?.dev())
}

/// A folder's usage. No link is followed, whatever the task renames meanwhile. What is mounted inside the folder is left
/// out: it takes no room on this disk, and it may hang.
pub(super) fn measure(folder: &Path, unit: Unit, walk: Walk) -> u64 {
    let mut path: Vec<Dir> = open(CWD, folder).into_iter().collect();
    let mut sum = 0u64;
    for step in 0..MAX_ENTRIES {
        if walk == Walk::Brief && step == MAX_BRIEF_WALK_ENTRIES {
            return sum;
        }
        let Some(current) = path.last_mut() else {
            return sum;
        };
        let (Some(Ok(entry)), Ok(parent)) = (current.read(), current.fd()) else {
            path.pop();
            continue;
        };
        let name = entry.file_name();
        if name == c"." || name == c".." {
            continue;
        }
        let Some(found) = status_unless_mounted(parent, &entry) else {
            continue;
        };
        let is_folder = FileType::from_raw_mode(found.stx_mode.into()) == FileType::Directory;
        // A file's size is divided among its hard links.
        let names = if is_folder {
            1
        } else {
            u64::from(found.stx_nlink.max(1))
        };
        sum = sum.saturating_add(unit.of_file(found.stx_blocks * 512 / names));
        if is_folder && let Some(inner) = open(parent, name) {
            path.push(inner);
        }
        if path.len() > MAX_DEPTH {
            break;
        }
    }
    u64::MAX
}

/// `None` if the entry is gone, or is a mount point.
fn status_unless_mounted(parent: BorrowedFd, entry: &DirEntry) -> Option<Statx> {
    let name = Path::new(OsStr::from_bytes(entry.file_name().to_bytes()));

    // On NFS, even a lookup that ends at a mount's root may ask the server.
    if entry.file_type() != FileType::RegularFile && leads_into_mount(parent, name) {
        return None;
    }

    let status = lookups::cached_status(parent, name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
    let is_mount_point = status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT);
    (!is_mount_point).then_some(status)
}

/// Whether something is mounted on this very path. That file system isn't asked.
pub(super) fn is_mount_point(path: &Path) -> bool {
    let parent = path.parent().and_then(|parent| open(CWD, parent));
    let parent = parent.as_ref().and_then(|parent| parent.fd().ok());

    parent
        .zip(path.file_name())
        .is_some_and(|(parent, name)| leads_into_mount(parent, Path::new(name)))
}

fn leads_into_mount(parent: BorrowedFd, name: &Path) -> bool {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let opened = openat2(parent, name, flags, Mode::empty(), ResolveFlags::NO_XDEV);
    matches!(opened, Err(Errno::XDEV))
}

fn open(parent: impl AsFd, name: impl Arg) -> Option<Dir> {
    Dir::new(
        openat(
            parent,
            name,
            OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC,
            Mode::empty(),
        )
        .ok()?,
    )
    .ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_file_counts_once_and_a_link_leads_nowhere() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        let used = || measure(root.path(), Unit::Bytes, Walk::Whole);
        fs::create_dir_all(at("a/b")).unwrap();
        fs::write(at("a/b/file"), vec![1; 2 << 20]).unwrap();
        fs::hard_link(at("a/b/file"), at("again")).unwrap();
        std::os::unix::fs::symlink("/usr", at("link")).unwrap();
        assert_eq!(used() >> 20, 2);
        assert_eq!(measure(root.path(), Unit::Files, Walk::Brief), 5);
        fs::create_dir_all(at(&"d/".repeat(MAX_DEPTH))).unwrap();
        assert_eq!(used(), u64::MAX);
    }
}
