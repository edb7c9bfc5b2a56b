//! The reaping thread: reaps children, and ensures that no process of a task is left when its end is reported.
//!
//! An *orphan* is a descendant that lost its parent and was reparented to the keeper's main thread, which spawns
//! nothing itself. Its [`TaskTag`] identifies its task. It may live as long as the task's main process, or through the
//! grace period of a task that was asked to end; then it is killed with its descendants. The same holds for a *stray*,
//! which a task created as a child of the keeper (`CLONE_PARENT`), and for orphans in a sandbox, which go to the
//! sandbox's init.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use crate::{
    isolation::sandbox::Tenant,
    keeper::shared::Shared,
    start::spawner,
    system::{
        clock::boottime_ms,
        process,
        process_tree::{self, Orphans},
        signals,
        task_tag::TaskTag,
    },
    table::EndingTask,
};

/// The timeout for a task's killed processes to exit: a process may hang in the kernel.
const EXIT_TIMEOUT_MS: u64 = 2_000;
/// The polling interval while ended tasks still have processes.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The most stopped children that are handled in one round.
const MAX_STOPPED: usize = 1_024;
/// The interval between searches for strays; long, because no task creates one by accident.
const STRAYS: Duration = Duration::from_secs(1);

/// Reaps every child as it ends, for as long as the keeper lives.
/// `adopted` are the tasks and inits from before an upgrade; all else from that time is killed.
pub(crate) fn run(shared: &Arc<Shared>, adopted: Vec<i32>) -> ! {
    signals::block_all();
    let mut reaper = Reaper::new(shared);
    reaper.orphans = reaper.orphans.except(adopted);
    reaper.settle();
    loop {
        reaper.wake_stopped();
        match process::ended_child() {
            Some(pid) => reaper.take(pid),
            None if !reaper.leaving.is_empty() => process::await_child(Some(POLL_INTERVAL)),
            None => {
                process::await_child(
                    reaper
                        .strays_due
                        .map(|due| due.saturating_duration_since(Instant::now())),
                );
                if reaper.strays_due.is_none_or(|due| Instant::now() < due) {
                    continue;
                }
            }
        }
        reaper.find_strays();
        reaper.settle();
    }
}

struct Reaper<'a> {
    shared: &'a Arc<Shared>,
    orphans: Orphans,
    /// The orphans that were seen and not reaped yet.
    known: HashMap<i32, Orphan>,
    /// Tasks whose main process has exited, each with the time at which its end is reported regardless.
    leaving: Vec<(EndingTask, Option<u64>)>,
    /// The keeper's own tag, shared by processes that belong to no task yet.
    untagged: Option<TaskTag>,
    /// The time of the next search for strays; set if a task has ended since the last search, or there are suspects.
    strays_due: Option<Instant>,
    /// The number of the latest spawn that had begun when the suspects were found.
    suspected: u64,
}

#[derive(Clone, Copy)]
struct Orphan {
    tag: Option<TaskTag>,
    /// The number of the latest spawn when the orphan was found: its task may run but not be in the table yet.
    latest_spawn: u64,
    killed: bool,
}

impl<'a> Reaper<'a> {
    fn new(shared: &'a Arc<Shared>) -> Reaper<'a> {
        Reaper {
            shared,
            orphans: Orphans::new(),
            known: HashMap::new(),
            leaving: Vec::new(),
            untagged: TaskTag::of(std::process::id() as i32),
            strays_due: None,
            suspected: 0,
        }
    }

    /// Resumes children that were stopped before exec. Any process of the same user can stop them, which would block
    /// the spawning thread.
    fn wake_stopped(&mut self) {
        for pid in std::iter::from_fn(process::stopped_child).take(MAX_STOPPED) {
            let is_known = self.shared.lock().knows(pid);
            if !is_known && !self.orphans.look().contains(&pid) {
                process::signal(pid, libc::SIGCONT);
            }
        }
    }

    fn take(&mut self, pid: i32) {
        let mut table = self.shared.lock();
        if !table.knows(pid) {
            if self.known.contains_key(&pid) || self.orphans.look().contains(&pid) {
                drop(table);
                return self.take_orphan(pid);
            }
            // A child may exit before its spawning thread has entered it in the table.
            let latest_spawn = table.latest_spawn();
            while !table.knows(pid) && !table.has_finished_spawns(latest_spawn) {
                table = self
                    .shared
                    .entered
                    .wait(table)
                    .expect("a panic ends the process");
            }
        }
        let task = table.reap(pid, boottime_ms());
        drop(table);
        self.orphans.reaped(pid);
        match task {
            Some(task) => {
                self.leaving.push((task, None));
                self.strays_due
                    .get_or_insert_with(|| Instant::now() + STRAYS);
            }
            None => self.shared.wake_servers(),
        }
    }

    /// Reaps an orphan, and adds its resource usage to its task.
    fn take_orphan(&mut self, pid: i32) {
        let tag = self
            .known
            .remove(&pid)
            .map_or_else(|| TaskTag::of(pid), |orphan| orphan.tag);
        let Ok(used) = process::reap(pid) else { return };
        let Some(tag) = tag else { return };
        match self
            .leaving
            .iter_mut()
            .find(|(task, _)| task.tag() == Some(tag))
        {
            Some((task, _)) => task.used.include(used.usage()),
            None => self.shared.lock().count_orphan(tag, used.usage()),
        }
    }

    /// Kills the leftover processes of ended tasks, and reports the tasks that have none left.
    fn settle(&mut self) {
        for pid in self.orphans.look() {
            self.known.entry(pid).or_insert_with(|| {
                let latest_spawn = self.shared.lock().latest_spawn();
                Orphan {
                    tag: TaskTag::of(pid),
                    latest_spawn,
                    killed: false,
                }
            });
        }
        if !self.known.is_empty() {
            self.end_orphans();
        }
        let now_ms = boottime_ms();
        let mut left = Vec::new();
        for (mut task, mut until_ms) in std::mem::take(&mut self.leaving) {
            let mut alone = self.clear_sandbox(&mut task, &mut until_ms, now_ms);
            if task.has_guests() {
                alone = false;
                let table = self.shared.lock();
                if !table.has_grace(&task.key) {
                    table.dismiss_guests(task.key);
                    until_ms.get_or_insert(now_ms + EXIT_TIMEOUT_MS);
                }
            }
            let own = |orphan: &&Orphan| orphan.tag.is_some() && orphan.tag == task.tag();
            for orphan in self.known.values().filter(own) {
                alone = false;
                until_ms = until_ms.or(orphan.killed.then_some(now_ms + EXIT_TIMEOUT_MS));
            }
            if alone || until_ms.is_some_and(|until_ms| until_ms <= now_ms) {
                left.push(task);
            } else {
                self.leaving.push((task, until_ms));
            }
        }
        if !left.is_empty() {
            self.shared
                .report_ends(left, |_| spawner::dispatch(self.shared));
        }
    }

    /// Kills a task's leftovers in its sandbox, except during a grace period; returns whether none is left.
    fn clear_sandbox(
        &self,
        task: &mut EndingTask,
        until_ms: &mut Option<u64>,
        now_ms: u64,
    ) -> bool {
        let Some(sandbox) = task.sandbox() else {
            return true;
        };
        let mut left = sandbox.orphans(task.tag());
        if sandbox.tenant() == Tenant::Server && task.tag() != self.untagged {
            // Without `CAP_SYS_RESOURCE` the keeper can't tag the process of another user.
            left.extend(sandbox.orphans(self.untagged));
        }
        if left.is_empty() || self.shared.lock().has_grace(&task.key) {
            return left.is_empty();
        }
        // Unless the init counts these, their cpu time is read while they live.
        let cpu_ms = if until_ms.is_none() && !sandbox.counts_orphans() {
            process_tree::cpu_ms(left.clone())
        } else {
            0
        };
        match sandbox.tenant() {
            Tenant::Task => sandbox.kill(),
            Tenant::Server => left.into_iter().for_each(process_tree::kill),
        }
        task.used.cpu_ms += cpu_ms;
        until_ms.get_or_insert(now_ms + EXIT_TIMEOUT_MS);
        false
    }

    /// Periodically records strays: children that are unknown to the table in two searches in a row.
    fn find_strays(&mut self) {
        if self.strays_due.is_none_or(|due| Instant::now() < due) {
            return;
        }
        let next = Instant::now() + STRAYS;
        let mut table = self.shared.lock();
        if !table.has_finished_spawns(self.suspected) {
            // A spawn that was under way at the last search is not in the table yet.
            self.strays_due = Some(next);
            return;
        }
        for (pid, tag) in std::mem::take(&mut table.suspects) {
            // A different tag means that the process id was reused.
            if !table.knows(pid) && TaskTag::of(pid) == tag {
                self.known.entry(pid).or_insert(Orphan {
                    tag,
                    latest_spawn: 0,
                    killed: false,
                });
            }
        }
        for pid in process_tree::children(std::process::id() as i32) {
            let tag = TaskTag::of(pid);
            if !table.knows(pid)
                && !self.known.contains_key(&pid)
                && tag.is_some()
                && tag != self.untagged
            {
                table.suspects.insert(pid, tag);
            }
        }
        self.suspected = table.latest_spawn();
        self.strays_due = (!table.suspects.is_empty()).then_some(next);
    }

    /// Kills those among the orphans whose tasks have ended, and have no grace.
    fn end_orphans(&mut self) {
        let table = self.shared.lock();
        let may_live = |orphan: &Orphan| {
            let Some(tag) = orphan.tag else {
                return false;
            };
            match self
                .leaving
                .iter()
                .find(|(task, _)| task.tag() == Some(tag))
            {
                Some((task, _)) => table.has_grace(&task.key),
                None => table.is_tagged(&tag) || !table.has_finished_spawns(orphan.latest_spawn),
            }
        };
        let doomed: Vec<i32> = self
            .known
            .iter()
            .filter(|(_, orphan)| !orphan.killed && !may_live(orphan))
            .map(|(pid, _)| *pid)
            .collect();
        drop(table);
        for pid in doomed {
            process_tree::kill(pid);
            self.known
                .entry(pid)
                .and_modify(|orphan| orphan.killed = true);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::process::{Child, Command};

    use super::*;
    use crate::table::ProcessTable;

    /// A child that has the tag of a task of which nobody knows.
    fn tagged(shared: &Shared) -> (Child, i32, Option<TaskTag>) {
        let child = Command::new("sleep").arg("60").spawn().unwrap();
        let pid = child.id() as i32;
        let tag = shared.next_tag();
        assert!(tag.unwrap().put_on(pid));
        (child, pid, tag)
    }

    #[test]
    fn an_orphan_lives_as_long_as_its_task_may_be_in_the_making() {
        let shared = Arc::new(Shared::new(ProcessTable::new(), None).unwrap());
        let (mut child, pid, tag) = tagged(&shared);
        let latest_spawn = shared.lock().begin_spawn();
        let mut reaper = Reaper::new(&shared);
        reaper.known.insert(
            pid,
            Orphan {
                tag,
                latest_spawn,
                killed: false,
            },
        );
        reaper.end_orphans();
        assert!(!reaper.known[&pid].killed);
        // The orphan can't belong to a spawn that begins later.
        shared.lock().begin_spawn();
        shared.lock().end_spawn(latest_spawn);
        reaper.end_orphans();
        assert!(reaper.known[&pid].killed);
        child.wait().unwrap();
    }

    #[test]
    fn a_stray_is_found_while_other_processes_are_made_all_the_time() {
        let shared = Arc::new(Shared::new(ProcessTable::new(), None).unwrap());
        let mut making = shared.lock().begin_spawn();
        let (mut child, pid, _) = tagged(&shared);
        let mut reaper = Reaper::new(&shared);
        for found in [false, true] {
            reaper.strays_due = Some(Instant::now());
            reaper.find_strays();
            assert_eq!(reaper.known.contains_key(&pid), found);
            let next = shared.lock().begin_spawn();
            shared
                .lock()
                .end_spawn(std::mem::replace(&mut making, next));
        }
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
