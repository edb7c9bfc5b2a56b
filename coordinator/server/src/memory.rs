//! Finds the memory that this process may use (docs.kernel.org/admin-guide/cgroup-v2.html, and cgroup-v1/memory.html).

use std::{fs, path::Path};

/// The memory that is assumed where `/proc` can't be read: that of the default coordinator on AWS.
const ASSUMED_BYTES: u64 = 4 << 30;

/// The memory of this machine, or the limit of this process's cgroup if that is lower.
pub fn available_bytes() -> u64 {
    available_below(Path::new("/")).unwrap_or(ASSUMED_BYTES)
}

/// Like [`available_bytes`], with `proc` and `sys` in this directory.
pub fn available_below(root: &Path) -> Option<u64> {
    let read = |path: &Path| fs::read_to_string(root.join(path)).unwrap_or_default();
    let mut limits = Vec::from_iter(total_bytes(&read(Path::new("proc/meminfo"))));
    for line in read(Path::new("proc/self/cgroup")).lines() {
        let [_, controllers, group] = line.splitn(3, ':').collect::<Vec<_>>()[..] else {
            continue;
        };
        let files: &[&str] = match controllers {
            "" => &["memory.max", "memory.high"],
            _ if controllers.split(',').any(|name| name == "memory") => &["memory.limit_in_bytes"],
            _ => continue,
        };
        // The limits of all parents apply too. In a container, the top directory may be the process's own cgroup.
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let directory = Path::new("sys/fs/cgroup").join(controllers).join(group);
            limits.extend(
                files
                    .iter()
                    .filter_map(|file| read(&directory.join(file)).trim().parse::<u64>().ok()),
            );
        }
    }
    limits.into_iter().min()
}

fn total_bytes(meminfo: &str) -> Option<u64> {
    let total = meminfo
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))?;
    Some(total.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}
