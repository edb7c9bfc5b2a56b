//! A task's files in memory, where no cgroup counts them: all in its sandbox's own tmpfs, and those on any other that it has
//! open for writing. Nothing tells whose a closed file on a shared tmpfs is.

use std::{cell::LazyCell, collections::HashMap, fs, io, os::unix::fs::MetadataExt, path::Path};

use rustix::fs::{FsWord, makedev, statfs};

use super::sizes::{self, Resident};
use crate::{
    system::{lookups, process_tree::Stat},
    table::Watched,
};

const TMPFS: FsWord = 0x0102_1994;
/// Only files in these places are examined, because `stat` can block for ever on a network file system.
const PLACES: [&str; 5] = ["/dev/shm/", "/memfd:", "/run/", "/tmp/", "/var/tmp/"];
/// The descriptors of one process that are examined.
const MAX_DESCRIPTORS: usize = 1_024;

/// A file's device and inode.
type FileId = (u64, u64);

/// The size of the task's files in memory, less the pages that its processes have mapped, which count as theirs.
pub(super) fn unmapped_kib(task: &Watched, members: &[(i32, Stat)]) -> u64 {
    let sandbox = task.confinement.sandbox.as_deref();
    let own = sandbox.and_then(|sandbox| sandbox.temporary_files());
    let (own_device, own_kib) = own.unzip();

    let mut open: HashMap<FileId, u64> = HashMap::new();
    for (pid, _) in members {
        let directory = format!("/proc/{pid}/fd");
        let files = match written_files(&directory) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                sizes::as_owner(&directory, || written_files(&directory))
            }
            files => files.ok(),
        };
        open.extend(files.unwrap_or_default());
    }
    open.retain(|(device, _), _| Some(*device) != own_device);

    let files_kib = own_kib.unwrap_or(0) + open.values().sum::<u64>();
    if files_kib == 0 {
        return 0;
    }

    let is_counted = |file: FileId| Some(file.0) == own_device || open.contains_key(&file);
    let in_processes_kib: u64 = members
        .iter()
        .filter(|(pid, _)| Resident::of(*pid).shared_kib > 0)
        .filter_map(|(pid, _)| sizes::read_of_process(*pid, "smaps"))
        .map(|smaps| mapped_kib(&smaps, is_counted))
        .sum();
    files_kib.saturating_sub(in_processes_kib)
}

/// The files of a tmpfs that a process has open for writing, with their sizes in KiB.
fn written_files(descriptors: &str) -> io::Result<Vec<(FileId, u64)>> {
    let other_devices =
        LazyCell::new(|| other_devices(&Path::new(descriptors).with_file_name("mountinfo")));
    let mut files = Vec::new();
    for entry in fs::read_dir(descriptors)?.flatten().take(MAX_DESCRIPTORS) {
        let link = entry.path();
        let target = match fs::read_link(&link) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(error),
            target => target.unwrap_or_default(),
        };

        let target = target.to_string_lossy();
        if PLACES.iter().any(|place| target.starts_with(place)) {
            files.extend(written_file(&link, |device| {
                other_devices.contains(&device)
            }));
        }
    }
    Ok(files)
}

/// The devices of the mounts that are no tmpfs, from lines such as `ID PARENT MAJOR:MINOR ... - TYPE SOURCE OPTIONS`.
fn other_devices(mountinfo: &Path) -> Vec<u64> {
    let device = |line: &str| {
        let (major, minor) = line.split(' ').nth(2)?.split_once(':')?;
        Some(makedev(major.parse().ok()?, minor.parse().ok()?))
    };

    let mounts = fs::read(mountinfo).unwrap_or_default();
    String::from_utf8_lossy(&mounts)
        .lines()
        .filter(|line| !line.contains(" - tmpfs "))
        .filter_map(device)
        .collect()
}

fn written_file(link: &Path, is_other_device: impl Fn(u64) -> bool) -> Option<(FileId, u64)> {
    // The mode of the link is that in which the file was opened.
    let is_written = fs::symlink_metadata(link).ok()?.mode() & 0o200 != 0;
    if !is_written {
        return None;
    }

    // A share may be mounted in one of the places, and `statfs` would wait for it.
    let file = lookups::status_of_path(link).ok()?;
    let device = lookups::device(&file);
    if is_other_device(device) || statfs(link).ok()?.f_type != TMPFS {
        return None;
    }
    Some(((device, file.stx_ino), file.stx_blocks / 2))
}

/// A process's share of the pages of the counted files, from its `smaps`.
fn mapped_kib(smaps: &str, is_counted: impl Fn(FileId) -> bool) -> u64 {
    let mut shares_kib = 0_u64;
    let mut copies_kib = 0_u64;
    let mut is_in_counted_file = false;

    for line in smaps.lines() {
        if let Some(file) = mapped_file(line) {
            is_in_counted_file = is_counted(file);
        } else if is_in_counted_file {
            shares_kib += sizes::field_kib(line, "Pss:").unwrap_or(0);
            copies_kib += sizes::field_kib(line, "Anonymous:").unwrap_or(0);
        }
    }
    shares_kib.saturating_sub(copies_kib)
}

/// The file in the first line of a mapping: `ADDRESSES MODE OFFSET MAJOR:MINOR INODE PATH`.
fn mapped_file(line: &str) -> Option<FileId> {
    let mut words = line.split_ascii_whitespace().skip(3);
    let (major, minor) = words.next()?.split_once(':')?;
    let inode = words.next()?.parse().ok()?;

    let major = u32::from_str_radix(major, 16).ok()?;
    let minor = u32::from_str_radix(minor, 16).ok()?;
    Some((makedev(major, minor), inode))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_mapped_pages_of_counted_files_are_summed() {
        let smaps = "\
            7f00-7f10 rw-s 00000000 00:1a 7   /dev/shm/a b\nRss: 80 kB\nPss: 40 kB\nPss_Dirty: 40 kB\nAnonymous: 0 kB\n\
            VmFlags: rd wr sh mr mw\n\
            7f10-7f20 rw-p 00000000 00:1a 7   /dev/shm/a b\nPss: 12 kB\nAnonymous: 8 kB\n\
            7f20-7f30 rw-s 00000000 00:1a 8   /dev/shm/other\nPss: 100 kB\n\
            7f30-7f40 rw-p 00000000 00:00 0\nPss: 200 kB\nAnonymous: 200 kB\n";

        assert_eq!(mapped_kib(smaps, |file| file == (makedev(0, 26), 7)), 44);
    }
}
