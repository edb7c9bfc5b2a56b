//! Only a grant starts a task, and each grant is decided when its room is really free (T1 to T3).
//!
//! The other invariants of order, deadlines, budgets and charges judge grants. T1 makes them hold for real processes too.

use std::collections::{BTreeMap, BTreeSet};

use proto::{
    internal::command::Command,
    v1::{JobSpec, Resources},
};
use scheduler::Event;
use worker_core::{Key, Task};

use super::Oracle;
use crate::figures::Figures;

/// The grants of the log, and what really ran when they were decided.
#[derive(Debug, Default)]
pub(super) struct Starts {
    grants: BTreeMap<Key, Grant>,
    /// The grants of the last entry, until they are held against the processes.
    unchecked: Vec<Key>,
    /// Whether that entry may have changed a limit after its grants.
    may_have_new_limits: bool,
    /// The attempts that were granted while processes still took their room.
    early: BTreeSet<Key>,
    /// The attempts that had a slot, and were returned by a worker with a fault or one that drains.
    given_up: BTreeSet<Key>,
}

#[derive(Debug, Clone, Copy)]
struct Grant {
    session: u64,
    is_ahead: bool,
    resources: Resources,
}

impl Oracle {
    /// Notes an entry's grants. T1: it frees no slot whose process hasn't succeeded.
    pub(super) fn note_grants_and_exits(
        &mut self,
        accepted: &[&Command],
        events: &[Event],
        figures: &mut Figures,
    ) {
        let keeps_limits = |command: &&Command| {
            matches!(
                command,
                Command::GrantTasks(_) | Command::WorkerReport(_) | Command::Tick(_)
            )
        };
        self.starts.may_have_new_limits = !accepted.iter().all(keeps_limits);

        for event in events {
            match *event {
                Event::Granted {
                    session,
                    key,
                    ahead,
                    resources,
                } => {
                    let of_job = self.state.needs(key.job_id).map(|(resources, _)| resources);
                    let grant = Grant {
                        session,
                        is_ahead: ahead,
                        resources: resources.or(of_job).unwrap_or_default(),
                    };
                    self.starts.grants.insert(key.into(), grant);
                    self.starts.unchecked.push(key.into());
                }
                Event::AttemptExited { key, .. } => {
                    figures.exits += 1;
                    self.check_exit(key.into());
                }
                Event::AttemptReturned { key, .. } => {
                    let grant = self.starts.grants.get(&key.into());
                    if grant.is_some_and(|grant| !grant.is_ahead) {
                        self.starts.given_up.insert(key.into());
                    }
                }
                _ => {}
            }
        }
    }

    fn check_exit(&mut self, key: Key) {
        if self.truths.get(&key) != Some(&Some(0)) {
            let detail = format!("{key} gives up its slot, and its process hasn't succeeded");
            self.violated("T1", detail);
        }
    }

    /// Holds the last entry's grants against the processes that run at its commit.
    pub(crate) fn check_grants_against<'a>(&mut self, processes: impl Iterator<Item = &'a Task>) {
        let granted = std::mem::take(&mut self.starts.unchecked);
        if granted.is_empty() {
            return;
        }

        // The processes of a session that has ended are about to be killed, which I4 checks.
        let live = Vec::from_iter(processes.filter(|task| self.is_of_live_session(task.key)));
        for key in granted {
            if !self.has_real_room(key, &live) {
                self.starts.early.insert(key);
            }
            if !self.starts.may_have_new_limits
                && let Some(limit) = self.exceeded_limit(key.job, &live)
            {
                let detail = format!("{key} is granted while processes use up {limit}");
                self.violated("T2", detail);
            }
        }
    }

    /// T1: a process starts in room that was free at its grant. T3: its attempt's number counts only attempts that had
    /// a slot. Tiny tasks that are leased ahead are exempt from both.
    pub(super) fn check_start(&mut self, task: &Task) {
        let key = task.key;
        let Some(spec) = &task.job.spec else {
            return;
        };
        let Some(grant) = self.starts.grants.get(&key) else {
            return self.violated("T1", format!("{key} starts without a grant"));
        };

        let is_tiny = grant.is_ahead && !is_staged(spec);
        if !is_tiny && (grant.is_ahead || self.starts.early.contains(&key)) {
            let detail = format!("{key} starts in room that wasn't free when it was granted");
            return self.violated("T1", detail);
        }

        let is_over =
            |key: &Key| self.ended.contains_key(key) || self.starts.given_up.contains(key);
        let mut earlier = (1..key.attempt).map(|attempt| Key { attempt, ..key });
        if !spec.inputs.is_empty()
            && spec.nodes == 0
            && let Some(skipped) = earlier.find(|earlier| !is_over(earlier))
        {
            self.violated("T3", format!("{key} starts, and {skipped} has never ended"));
        }
    }

    fn is_of_live_session(&self, key: Key) -> bool {
        let grant = self.starts.grants.get(&key);
        grant.is_some_and(|grant| self.state.session(grant.session).is_some())
    }

    /// Whether a granted attempt fits beside its worker's processes. A tiny task takes a slot without the grid's word.
    fn has_real_room(&self, key: Key, live: &[&Task]) -> bool {
        let grant = self.starts.grants[&key];
        let session = self.state.session(grant.session);
        let worker = session.and_then(|session| self.state.worker(&session.worker));
        let Some(capacity) = worker.and_then(|worker| worker.capacity) else {
            return true;
        };

        let mut cpu_milli = grant.resources.cpu_milli;
        let mut memory_mib = grant.resources.memory_mib;
        for task in live {
            let other = self.starts.grants[&task.key];
            if other.session == grant.session && !other.is_ahead {
                cpu_milli += task.resources.cpu_milli;
                memory_mib += task.resources.memory_mib;
            }
        }
        cpu_milli <= capacity.cpu_milli && memory_mib <= capacity.memory_mib
    }

    /// T2: the limit of a job, of its queue or of a license that one more of its processes would exceed.
    fn exceeded_limit(&self, job: u64, live: &[&Task]) -> Option<String> {
        let terms = self.state.submission(job)?.terms;

        let of_job = live.iter().filter(|task| task.key.job == job).count() as u64;
        if terms.max_running > 0 && of_job >= u64::from(terms.max_running) {
            return Some("its job's limit".to_owned());
        }

        let is_in_queue = |task: &&&Task| {
            let whose = self.state.whose(task.key.job);
            whose.is_some_and(|(_, queue)| queue == terms.queue)
        };
        let of_queue = live.iter().filter(is_in_queue).count() as u64;
        let limits = self.state.queue(&terms.queue)?.limits;
        let max_running = limits.unwrap_or_default().max_running;
        if max_running > 0 && of_queue >= max_running {
            return Some(format!("the limit of queue {}", terms.queue));
        }

        self.state.licenses().into_iter().find_map(|license| {
            let wanted = u64::from(*terms.licenses.get(&license.name)?);
            let specs = live.iter().filter_map(|task| task.job.spec.as_ref());
            let held = specs.filter_map(|spec| spec.licenses.get(&license.name));

            let in_use: u64 = held.map(|count| u64::from(*count)).sum();
            (in_use + wanted > license.total).then(|| format!("license {}", license.name))
        })
    }
}

fn is_staged(spec: &JobSpec) -> bool {
    !spec.inputs.is_empty() || !spec.outputs.is_empty() || spec.checkpoint.is_some()
}
