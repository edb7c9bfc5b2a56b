//! The place of a keeper's cgroups: always below its own, so that the limits of the worker hold for its tasks too.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use rustix::fs::{Access, access};

use super::ShownCgroup;

/// The leaf for the worker's own processes, in version 2.
const WORKER_LEAF: &str = "millgrid-worker";
/// The cgroups of tasks are named `millgrid-task-KEEPER-NUMBER`.
const PREFIX: &str = "millgrid-task-";
/// The controllers of version 1 that a task in an image sees. A JVM ignores its limits unless it finds the first four.
const SHOWN_CONTROLLERS: [&str; 5] = ["cpu", "cpuacct", "cpuset", "memory", "pids"];

/// The keeper's own cgroups.
#[derive(Debug)]
pub(crate) enum Hierarchy {
    /// Version 1: a tree for each controller.
    Split {
        memory: PathBuf,
        cpu: PathBuf,
        pids: PathBuf,
    },
    /// Version 2: one tree, with the memory controller and perhaps these others.
    Unified {
        root: PathBuf,
        has_cpu: bool,
        has_pids: bool,
    },
}

impl Hierarchy {
    /// Finds the hierarchy; none where this process can't set limits. Changes nothing.
    pub fn find() -> Option<Hierarchy> {
        let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
        let memberships = fs::read_to_string("/proc/self/cgroup").ok()?;
        let own = |controller| {
            own(&mounts, &memberships, controller)
                .filter(|path| access(path, Access::WRITE_OK).is_ok())
        };
        let split = || {
            Some(Hierarchy::Split {
                memory: own("memory")?,
                cpu: own("cpu")?,
                pids: own("pids")?,
            })
        };
        own("").and_then(Hierarchy::unified).or_else(split)
    }

    /// Version 2 is used only when the cgroup holds nothing but this worker, as under systemd with `Delegate=yes`.
    fn unified(own: PathBuf) -> Option<Hierarchy> {
        // An earlier keeper has moved the agent into the leaf.
        let root = if own.ends_with(WORKER_LEAF) {
            own.parent()?.to_owned()
        } else {
            own
        };
        let offered = fs::read_to_string(root.join("cgroup.controllers")).ok()?;
        let has = |controller| {
            offered
                .split_whitespace()
                .any(|offered| offered == controller)
        };
        let is_usable = has("memory")
            && fs::read_to_string(root.join("cgroup.procs"))
                .ok()?
                .lines()
                .all(is_of_this_worker);
        is_usable.then(|| Hierarchy::Unified {
            root,
            has_cpu: has("cpu"),
            has_pids: has("pids"),
        })
    }

    pub fn version(&self) -> u8 {
        match self {
            Hierarchy::Split { .. } => 1,
            Hierarchy::Unified { .. } => 2,
        }
    }

    /// Hands the controllers down. Version 2 allows that only in a cgroup without processes, so these move to a leaf.
    pub(super) fn delegate(&self) -> io::Result<()> {
        let Hierarchy::Unified {
            root,
            has_cpu,
            has_pids,
        } = self
        else {
            return Ok(());
        };
        fs::create_dir_all(root.join(WORKER_LEAF))?;
        for pid in fs::read_to_string(root.join("cgroup.procs"))?.lines() {
            fs::write(root.join(WORKER_LEAF).join("cgroup.procs"), pid)?;
        }
        let wanted = [
            "+memory",
            if *has_cpu { " +cpu" } else { "" },
            if *has_pids { " +pids" } else { "" },
        ];
        fs::write(root.join("cgroup.subtree_control"), wanted.concat())
    }

    pub(super) fn roots(&self) -> Vec<&PathBuf> {
        match self {
            Hierarchy::Split { memory, cpu, pids } => vec![memory, cpu, pids],
            Hierarchy::Unified { root, .. } => vec![root],
        }
    }

    /// The parents of tasks' cgroups, and in version 1 the keeper's cgroups of the other controllers that tasks see.
    pub(super) fn parents(&self) -> Vec<ShownCgroup> {
        if let Hierarchy::Unified { root, .. } = self {
            return vec![ShownCgroup {
                controllers: String::new(),
                directory: root.clone(),
            }];
        }

        let read = |path| fs::read_to_string(path).unwrap_or_default();
        split_cgroups(&read("/proc/self/mountinfo"), &read("/proc/self/cgroup"))
    }

    /// The names of this keeper's cgroups.
    pub(super) fn names(&self) -> BTreeSet<String> {
        let own = format!("{PREFIX}{}-", std::process::id());
        let entries = self
            .roots()
            .into_iter()
            .flat_map(fs::read_dir)
            .flatten()
            .flatten();
        entries
            .flat_map(|entry| entry.file_name().into_string())
            .filter(|name| name.starts_with(&own))
            .collect()
    }

    /// Removes the empty cgroups of keepers that have ended.
    pub fn sweep(&self) {
        // A zombie has no program.
        let has_ended = |keeper: &str| {
            fs::read_link(format!("/proc/{keeper}/exe"))
                .is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        };
        for entry in self
            .roots()
            .into_iter()
            .flat_map(fs::read_dir)
            .flatten()
            .flatten()
        {
            let name = entry.file_name();
            if name
                .to_str()
                .and_then(|name| name.strip_prefix(PREFIX)?.split('-').next())
                .is_some_and(has_ended)
            {
                let _ = fs::remove_dir(entry.path());
            }
        }
    }
}

/// The slice and the service of systemd in whose own cgroup a keeper, if this process started one, would hand controllers down.
/// That cgroup would take no new process, so systemd could not start the service again while the keeper lives.
pub fn delegated_service() -> Option<(String, String)> {
    let Hierarchy::Unified { .. } = Hierarchy::find()? else {
        return None;
    };
    let memberships = fs::read_to_string("/proc/self/cgroup").ok()?;
    let mut units = memberships
        .lines()
        .find_map(|line| line.strip_prefix("0::"))?
        .rsplit('/');
    let service = units.next()?;
    let slice = units.next()?;
    (service.ends_with(".service") && slice.ends_with(".slice"))
        .then(|| (slice.to_owned(), service.to_owned()))
}

/// The name of this keeper's cgroup with that number.
pub(super) fn name(number: u64) -> String {
    format!("{PREFIX}{}-{number}", std::process::id())
}

/// The agent and the keeper are one binary.
fn is_of_this_worker(pid: &str) -> bool {
    let program = |process: &str| fs::read_link(format!("/proc/{process}/exe"));
    matches!((program(pid), program("self")), (Ok(theirs), Ok(ours)) if theirs == ours)
}

/// This process's cgroups in the hierarchies that have one of [`SHOWN_CONTROLLERS`].
fn split_cgroups(mounts: &str, memberships: &str) -> Vec<ShownCgroup> {
    let shown = |line: &str| {
        let controllers = line.split(':').nth(1)?;
        let controller = controllers
            .split(',')
            .find(|name| SHOWN_CONTROLLERS.contains(name))?;
        Some(ShownCgroup {
            controllers: controllers.to_owned(),
            directory: own(mounts, memberships, controller)?,
        })
    };
    memberships.lines().filter_map(shown).collect()
}

/// The folder of this process's cgroup for a controller of version 1, or for "" that of version 2; by
/// proc_pid_mountinfo(5) and cgroups(7).
pub(crate) fn own(mounts: &str, memberships: &str, controller: &str) -> Option<PathBuf> {
    let is_in = |list: &str| list.split(',').any(|listed| listed == controller);
    let mut memberships = memberships
        .lines()
        .filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let (_, path) = memberships.find(|(controllers, _)| is_in(controllers))?;
    mounts.lines().find_map(|line| {
        let (left, right) = line.split_once(" - ")?;
        let is_meant = match right.split(' ').collect::<Vec<_>>()[..] {
            ["cgroup2", ..] => controller.is_empty(),
            ["cgroup", _, options] => is_in(options),
            _ => false,
        };
        let mut fields = left.split(' ').skip(3).filter(|_| is_meant);
        // A container has only its own part of the tree mounted.
        let below = Path::new(path).strip_prefix(fields.next()?).ok()?;
        Some(Path::new(fields.next()?).join(below))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_controller_is_found_among_the_others() {
        let mounts = "32 25 0:27 / /cg rw - tmpfs tmpfs rw\n\
                      33 32 0:28 / /cg/cpuset rw - cgroup cgroup rw,cpuset\n\
                      34 32 0:29 / /cg/cpu,cpuacct rw,relatime shared:9 - cgroup cgroup rw,cpu,cpuacct\n\
                      35 32 0:30 /docker/1 /cg/memory rw - cgroup cgroup rw,memory\n\
                      41 32 0:36 / /cg/unified rw,relatime shared:17 - cgroup2 cgroup2 rw\n";
        let memberships = "4:pids:/\n3:cpuset:/\n2:cpu,cpuacct:/a\n1:memory:/docker/1/b\n0::/c\n";
        for (controller, expected) in [
            ("cpu", Some("/cg/cpu,cpuacct/a")),
            ("memory", Some("/cg/memory/b")),
            ("", Some("/cg/unified/c")),
            ("pids", None),
        ] {
            assert_eq!(
                own(mounts, memberships, controller),
                expected.map(PathBuf::from),
                "{controller}"
            );
        }

        let shown = split_cgroups(mounts, memberships);
        let names: Vec<&str> = shown.iter().map(|one| one.controllers.as_str()).collect();
        assert_eq!(names, ["cpuset", "cpu,cpuacct", "memory"]);
    }
}
