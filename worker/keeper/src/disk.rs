//! Limits on what sandboxed tasks write to disks: a thread that measures, and kills with an explanation.
//!
//! A task is killed when its log or its scratch directory has outgrown its limit, or when a disk is nearly full and this task
//! holds more of it beyond its reservation than any other. What a task writes between two looks, it may have above a limit.

use std::{
    collections::HashMap,
    fs,
    os::{fd::AsFd, unix::fs::MetadataExt},
    thread,
    time::{Duration, Instant},
};

use rustix::{
    fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, openat, statat, statvfs},
    path::Arg,
};
use worker_core::{OVER_LIMIT, disk_reserve};

use crate::{
    clock::now,
    family,
    protocol::Disk,
    shared::Shared,
    table::{Watch, Watched},
};

/// The interval between two checks.
const INTERVAL: Duration = Duration::from_millis(250);
/// Between two removals of unused sandboxes and cgroups.
const TIDY_INTERVAL: Duration = Duration::from_secs(2);
/// After a walk through folders, the next one waits this many times as long as the walk took.
const PACE: u32 = 20;
/// The agent has so long to delete the files of a killed task before another one is blamed for a full disk.
const RESPITE: Duration = Duration::from_secs(10);
/// The log of a fork server begins anew at this length.
const SERVER_LOG_BYTES: u64 = 16 << 20;
/// Folders that are nested deeper than this count as larger than any limit; else they could hide files.
const MAX_DEPTH: usize = 512;
/// Folders with more entries than this also count as larger than any limit, which bounds a walk.
const MAX_ENTRIES: usize = 20_000_000;

/// Watches for as long as the keeper lives, and removes unused sandboxes and cgroups on the way.
pub(crate) fn run(shared: &Shared) -> ! {
    let [mut tidy_due, mut scratch_due, mut blame_due] = [Instant::now(); 3];
    loop {
        thread::sleep(INTERVAL);
        if tidy_due <= Instant::now() {
            shared.cells.expire();
            shared.cgroups.iter().for_each(|cgroups| cgroups.remove_spent());
            tidy_due = Instant::now() + TIDY_INTERVAL;
        }
        empty_long_server_logs(shared);
        let watched = shared.lock().watched(Watch::Disk);
        let tasks: Vec<(&Watched, &Disk)> =
            watched.iter().filter_map(|task| Some((task, task.disk.as_deref()?))).collect();
        let kill = |(task, reason): (&Watched, String)| shared.lock().over_limit(task.main, task.key, reason, now());
        tasks.iter().filter_map(|(task, disk)| Some((*task, long_log(disk)?))).for_each(kill);
        let start = Instant::now();
        if blame_due <= start {
            let blamed = blame(&tasks).map(kill).is_some();
            blame_due = Instant::now() + if blamed { RESPITE } else { start.elapsed() * PACE };
        }
        let start = Instant::now();
        if scratch_due <= start {
            tasks.iter().filter_map(|(task, disk)| Some((*task, large_scratch(task, disk)?))).for_each(kill);
            scratch_due = start + start.elapsed() * PACE;
        }
    }
}

fn empty_long_server_logs(shared: &Shared) {
    let logs = shared.lock().servers.logs();
    for log in logs.iter().filter(|log| log.metadata().is_ok_and(|log| log.len() > SERVER_LOG_BYTES)) {
        let _ = log.set_len(0);
    }
}

fn long_log(disk: &Disk) -> Option<String> {
    let bytes: u64 = disk.logs.iter().flat_map(fs::symlink_metadata).map(|log| log.len()).sum();
    (bytes.div_ceil(1 << 20) > disk.log_mib).then(|| {
        format!(
            "{OVER_LIMIT}its log is longer than {} MiB, the worker's `task_log_size`; write to a file and use --out",
            disk.log_mib
        )
    })
}

fn large_scratch(task: &Watched, disk: &Disk) -> Option<String> {
    let device = device_of(&disk.scratch).filter(|_| disk.scratch_mib > 0)?;
    // On the disk of the task's directory a file without a name may have been anywhere; `blame` counts it there.
    let deleted = if device_of(&disk.directory) == Some(device) { 0 } else { deleted_bytes(task, device) };
    (used_bytes(&disk.scratch).saturating_add(deleted) >> 20 > disk.scratch_mib).then(|| {
        format!(
            "{OVER_LIMIT}its scratch directory holds more than the {} MiB that it asked for; raise --scratch",
            disk.scratch_mib
        )
    })
}

/// The task that fills a disk which is nearly full. A task that holds less than the reserve is never the cause.
fn blame<'a>(tasks: &[(&'a Watched, &Disk)]) -> Option<(&'a Watched, String)> {
    let unreserved = |(task, disk): &(&'a Watched, &Disk)| {
        let space = statvfs(&disk.directory).ok()?;
        let reserve = disk_reserve(space.f_blocks.saturating_mul(space.f_frsize));
        if space.f_bavail.saturating_mul(space.f_frsize) >= reserve {
            return None;
        }
        let device = device_of(&disk.directory)?;
        let bytes = used_bytes(&disk.directory).saturating_add(deleted_bytes(task, device));
        let (scratch, reserved) = match device_of(&disk.scratch) == Some(device) {
            true => (used_bytes(&disk.scratch), disk.scratch_mib.saturating_mul(1 << 20)),
            false => (0, 0),
        };
        Some((*task, bytes.saturating_add(scratch).saturating_sub(reserved))).filter(|(_, bytes)| *bytes > reserve)
    };
    let (task, _) = tasks.iter().filter_map(unreserved).max_by_key(|(_, bytes)| *bytes)?;
    let reason = "the worker's disk is nearly full, and this task holds the most of it without a reservation; \
                  ask for space with --scratch";
    Some((task, format!("{OVER_LIMIT}{reason}")))
}

fn device_of(path: &str) -> Option<u64> {
    Some(fs::metadata(path).ok()?.dev())
}

/// The size of the files on this device that a task has open and that have no name any more.
fn deleted_bytes(task: &Watched, device: u64) -> u64 {
    let processes = family::with_descendants([vec![task.main], task.orphans()].concat());
    let open = processes.iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/fd"))).flatten().flatten();
    let deleted =
        open.flat_map(|entry| fs::metadata(entry.path())).filter(|file| file.nlink() == 0 && file.dev() == device);
    deleted.map(|file| (file.ino(), file.blocks() * 512)).collect::<HashMap<_, _>>().values().sum()
}

/// The space that a folder takes. No link is followed, whatever the task renames meanwhile.
fn used_bytes(folder: &str) -> u64 {
    let mut path: Vec<Dir> = open(CWD, folder).into_iter().collect();
    let mut bytes = 0u64;
    for _ in 0..MAX_ENTRIES {
        let Some(current) = path.last_mut() else { return bytes };
        let (Some(Ok(entry)), Ok(parent)) = (current.read(), current.fd()) else {
            path.pop();
            continue;
        };
        let name = entry.file_name();
        if name == c"." || name == c".." {
            continue;
        }
        let Ok(found) = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) else { continue };
        let is_folder = FileType::from_raw_mode(found.st_mode) == FileType::Directory;
        // A file's size is divided among its hard links.
        let names = if is_folder { 1 } else { found.st_nlink.max(1) as i64 };
        bytes = bytes.saturating_add((found.st_blocks * 512 / names) as u64);
        if is_folder && let Some(inner) = open(parent, name) {
            path.push(inner);
        }
        if path.len() > MAX_DEPTH {
            break;
        }
    }
    u64::MAX
}

fn open(parent: impl AsFd, name: impl Arg) -> Option<Dir> {
    Dir::new(openat(parent, name, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()).ok()?).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_file_counts_once_and_a_link_leads_nowhere() {
        let root = tempfile::tempdir().unwrap();
        let (at, used) = (|name: &str| root.path().join(name), || used_bytes(root.path().to_str().unwrap()));
        fs::create_dir_all(at("a/b")).unwrap();
        fs::write(at("a/b/file"), vec![1; 2 << 20]).unwrap();
        fs::hard_link(at("a/b/file"), at("again")).unwrap();
        std::os::unix::fs::symlink("/usr", at("link")).unwrap();
        assert_eq!(used() >> 20, 2);
        fs::create_dir_all(at(&"d/".repeat(MAX_DEPTH))).unwrap();
        assert_eq!(used(), u64::MAX);
    }
}
