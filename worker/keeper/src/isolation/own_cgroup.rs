//! The limits and counters of the cgroup that this process runs in, such as a container's, in version 1 or 2.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::isolation::cgroup;

/// The CPU quota, in CPUs; `None` without one.
pub fn cpu_quota() -> Option<f64> {
    levels("cpu")
        .iter()
        .filter_map(|level| cpu_quota_of(level))
        .reduce(f64::min)
}

/// The memory limit. Without one, version 2 gives `None` and version 1 more than any machine has.
pub fn memory_limit_mib() -> Option<u64> {
    levels("memory")
        .iter()
        .filter_map(|level| memory_limit_mib_of(level))
        .min()
}

/// The number of processes that the kernel has killed for lack of memory.
pub fn oom_kills() -> u64 {
    let count = |own: &PathBuf| {
        ["memory.events", "memory.oom_control"]
            .iter()
            .find_map(|file| entry(own, file, "oom_kill"))
    };
    levels("memory").first().and_then(count).unwrap_or(0)
}

/// This process's cgroup for a controller, and then its visible ancestors.
fn levels(controller: &str) -> Vec<PathBuf> {
    let [mounts, memberships] =
        ["mountinfo", "cgroup"].map(|file| read("/proc/self".as_ref(), file));
    let own = [controller, ""]
        .into_iter()
        .find_map(|controller| cgroup::own(&mounts, &memberships, controller));
    let levels = own.iter().flat_map(|own| own.ancestors());
    levels
        .take_while(|level| level.join("cgroup.procs").exists())
        .map(Path::to_owned)
        .collect()
}

fn cpu_quota_of(level: &Path) -> Option<f64> {
    // Either version gives the quota and then the period. No quota is `max` or -1.
    let text = ["cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"]
        .map(|file| read(level, file))
        .join(" ");
    let mut numbers = text.split_whitespace().map(|word| word.parse::<u64>().ok());
    let quota = numbers.next()??;
    let period = numbers.next()??;
    Some(quota as f64 / period as f64)
}

fn memory_limit_mib_of(level: &Path) -> Option<u64> {
    // Version 1 includes the limits of ancestors that the container can't see.
    let split = || entry(level, "memory.stat", "hierarchical_memory_limit");
    read(level, "memory.max")
        .trim()
        .parse()
        .ok()
        .or_else(split)
        .map(|bytes| bytes >> 20)
}

fn entry(level: &Path, file: &str, name: &str) -> Option<u64> {
    read(level, file)
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

fn read(directory: &Path, file: &str) -> String {
    fs::read_to_string(directory.join(file)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn limits(files: &[(&str, &str)]) -> (Option<f64>, Option<u64>) {
        let level = tempfile::tempdir().unwrap();
        files.iter().for_each(|(name, text)| {
            fs::write(level.path().join(name), format!("{text}\n")).unwrap()
        });
        (
            cpu_quota_of(level.path()),
            memory_limit_mib_of(level.path()),
        )
    }

    #[test]
    fn the_limits_of_both_versions_are_read() {
        assert_eq!(
            limits(&[("cpu.max", "150000 100000"), ("memory.max", "1073741824")]),
            (Some(1.5), Some(1024))
        );
        assert_eq!(
            limits(&[("cpu.max", "max 100000"), ("memory.max", "max")]),
            (None, None)
        );
        let period = ("cpu.cfs_period_us", "100000");
        let stat = "rss 1\nhierarchical_memory_limit 536870912";
        assert_eq!(
            limits(&[("cpu.cfs_quota_us", "25000"), period, ("memory.stat", stat)]),
            (Some(0.25), Some(512))
        );
        assert_eq!(limits(&[("cpu.cfs_quota_us", "-1"), period]), (None, None));
    }
}
