//! Memory limits where the machine has no cgroup for them: a thread that looks a few times a second.
//!
//! The thread also ends a task in which a cgroup has killed one process, since version 1 kills no more than that. A task
//! with `own_exit_code` loses only its largest processes, either way.

use std::{collections::HashMap, fs, io, os::unix::fs::MetadataExt, thread, time::Duration};

use crate::{
    keeper::shared::Shared,
    protocol::{Reading, Readings},
    system::{
        clock::now,
        process,
        process_tree::{self, Stat},
        task_tag::TaskTag,
    },
    table::{Watch, Watched},
};

/// The interval between two checks. A task can exceed its limit by what it allocates in that time.
const INTERVAL: Duration = Duration::from_millis(200);

/// One process's share of its task's memory.
struct ProcessSize {
    pid: i32,
    kib: u64,
}

/// Looks at the memory of the tasks that asked for a limit, all their processes together; sleeps while there is none.
pub(crate) fn run(shared: &Shared) -> ! {
    loop {
        let watched = {
            let mut table = shared.lock();
            loop {
                let watched = table.watched(Watch::Memory);
                if !watched.is_empty() {
                    break watched;
                }
                table = shared
                    .to_watch
                    .wait(table)
                    .expect("a panic ends the process");
            }
        };
        let (limited, watched): (Vec<_>, Vec<_>) = watched
            .into_iter()
            .partition(|task| task.confinement.slot.is_some());
        for task in limited {
            let slot = task.confinement.slot;
            if !task.own_exit_code && slot.is_some_and(|slot| slot.is_out_of_memory()) {
                shared.lock().out_of_memory(task.main, task.key, 0, now());
            }
        }
        let members = if watched.is_empty() {
            Vec::new()
        } else {
            members(&watched)
        };
        for (task, members) in watched.iter().zip(members) {
            enforce_limit(shared, task, &members);
        }
        thread::sleep(INTERVAL);
    }
}

/// Kills a task without a cgroup, or only its largest processes, if it is above its limit.
fn enforce_limit(shared: &Shared, task: &Watched, members: &[(i32, Stat)]) {
    let limit_kib = task.limit_mib.saturating_mul(1024);
    let Some(sizes) = sizes_above(members, limit_kib) else {
        return;
    };
    let used_kib: u64 = sizes.iter().map(|size| size.kib).sum();
    let victims = largest(sizes, used_kib - limit_kib);

    let mut table = shared.lock();
    if task.own_exit_code && !victims.contains(&task.main) {
        table.kill_for_memory(task.main, task.key, &victims, used_kib);
    } else {
        table.out_of_memory(task.main, task.key, used_kib, now());
    }
}

/// The fewest processes that have `excess_kib` together.
fn largest(mut sizes: Vec<ProcessSize>, mut excess_kib: u64) -> Vec<i32> {
    sizes.sort_unstable_by_key(|size| size.kib);

    let mut victims = Vec::new();
    while excess_kib > 0
        && let Some(size) = sizes.pop()
    {
        victims.push(size.pid);
        excess_kib = excess_kib.saturating_sub(size.kib);
    }
    victims
}

/// The current usage of all running tasks.
pub(crate) fn readings(shared: &Shared) -> Readings {
    let tasks = shared.lock().watched(Watch::All);
    if tasks.is_empty() {
        return Readings::default();
    }
    let reading = |(task, members): (&Watched, Vec<(i32, Stat)>)| Reading {
        key: Some(task.key.into()),
        cpu_ms: process_tree::cpu_ms_of(members.iter().map(|(pid, _)| *pid)),
        memory_kib: match members.as_slice() {
            [(_, only)] => only.resident_kib(),
            several => several
                .iter()
                .map(|(pid, stat)| share_kib(*pid, stat.parent))
                .sum(),
        },
    };
    Readings {
        tasks: tasks.iter().zip(members(&tasks)).map(reading).collect(),
    }
}

/// The memory of each of these processes, if together they use more than the limit.
fn sizes_above(members: &[(i32, Stat)], limit_kib: u64) -> Option<Vec<ProcessSize>> {
    let is_above =
        |sizes: &[ProcessSize]| sizes.iter().map(|size| size.kib).sum::<u64>() > limit_kib;

    // Resident pages are cheap to read, but count shared ones several times.
    let resident = |(pid, stat): &(i32, Stat)| ProcessSize {
        pid: *pid,
        kib: stat.resident_kib(),
    };
    let mut sizes: Vec<ProcessSize> = members.iter().map(resident).collect();

    // A process that exits between two readings passes its share on to those that are read after it. The second round
    // finds it gone, so each process's smallest reading counts no page twice.
    for _ in 0..2 {
        if !is_above(&sizes) {
            return None;
        }
        for (size, (pid, stat)) in sizes.iter_mut().zip(members) {
            size.kib = share_kib(*pid, stat.parent).min(size.kib);
        }
    }
    is_above(&sizes).then_some(sizes)
}

/// A process's present share of its task's memory; 0 if it has ended.
fn share_kib(pid: i32, parent: i32) -> u64 {
    if process::share_address_space(pid, parent) {
        return 0;
    }
    proportional_kib(pid)
        .or_else(|| Stat::of(pid).map(|stat| stat.resident_kib()))
        .unwrap_or(0)
}

/// The processes of each of these tasks.
pub(crate) fn members(watched: &[Watched]) -> Vec<Vec<(i32, Stat)>> {
    let all = process_tree::all();
    let keeper = std::process::id() as i32;
    let mut members = vec![Vec::new(); watched.len()];
    let mut owners: HashMap<i32, Option<usize>> = watched
        .iter()
        .enumerate()
        .map(|(number, task)| (task.main, Some(number)))
        .collect();
    for (number, task) in watched.iter().enumerate() {
        owners.extend(task.orphans().into_iter().map(|pid| (pid, Some(number))));
    }
    for (pid, stat) in &all {
        // The task's main process, or an orphan that was reparented to the keeper.
        let Some(top) = ancestor(&all, *pid, |pid| {
            owners.contains_key(&pid) || all.get(&pid).is_some_and(|stat| stat.parent == keeper)
        }) else {
            continue;
        };
        let tagged = || {
            TaskTag::of(top).and_then(|tag| watched.iter().position(|task| task.tag == Some(tag)))
        };
        if let Some(number) = *owners.entry(top).or_insert_with(tagged) {
            members[number].push((*pid, *stat));
        }
    }
    members
}

/// The nearest process that satisfies `is_meant`, among `pid` and its ancestors.
fn ancestor(all: &HashMap<i32, Stat>, pid: i32, is_meant: impl Fn(i32) -> bool) -> Option<i32> {
    let parent = |pid: &i32| all.get(pid).map(|stat| stat.parent);
    // The process table was not read atomically, so it may contain a cycle.
    std::iter::successors(Some(pid), parent)
        .take(all.len())
        .find(|pid| is_meant(*pid))
}

/// Each page shared by n processes counts one n-th.
fn proportional_kib(pid: i32) -> Option<u64> {
    let path = format!("/proc/{pid}/smaps_rollup");
    match fs::read_to_string(&path) {
        // Root in a container lacks `CAP_SYS_PTRACE`.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            proportional(&read_as_owner(&path)?)
        }
        read => proportional(&read.ok()?),
    }
}

/// Reads a file with its owner's IDs. That takes a new thread, since a change of IDs clears a thread's parent-death signal.
#[allow(unsafe_code)]
fn read_as_owner(path: &str) -> Option<String> {
    let owner = fs::metadata(path).ok().filter(|owner| owner.uid() != 0)?;
    let read = || {
        // SAFETY: plain numbers. Both calls change only this thread.
        unsafe {
            libc::setfsgid(owner.gid());
            libc::setfsuid(owner.uid());
        }
        fs::read_to_string(path).ok()
    };
    thread::scope(|scope| {
        thread::Builder::new()
            .spawn_scoped(scope, read)
            .ok()?
            .join()
            .ok()?
    })
}

fn proportional(rollup: &str) -> Option<u64> {
    let line = rollup.lines().find_map(|line| line.strip_prefix("Pss:"))?;
    line.trim().strip_suffix(" kB")?.parse().ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn this_process_is_seen_with_its_memory() {
        let own = std::process::id() as i32;
        let resident_kib = process_tree::all()[&own].resident_kib();
        assert!(resident_kib > 500, "{resident_kib} KiB");
        assert!((100..=resident_kib * 2).contains(&proportional_kib(own).unwrap()));
    }

    #[test]
    fn a_process_is_of_the_nearest_that_is_watched() {
        let parents = [(2, 1), (3, 2), (4, 3), (5, 4), (7, 8), (8, 7)];
        let all = parents
            .map(|(pid, parent)| {
                (
                    pid,
                    Stat {
                        parent,
                        resident_pages: 0,
                    },
                )
            })
            .into();
        let of = |pid| ancestor(&all, pid, |pid| pid == 2 || pid == 4);
        assert_eq!(
            [of(5), of(4), of(3), of(2), of(1), of(7)],
            [Some(4), Some(4), Some(2), Some(2), None, None]
        );
    }
}
