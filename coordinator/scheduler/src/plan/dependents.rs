//! Capacity that is kept for a dependent job. A task frees its slot before its outputs are published, and its dependents
//! are released only afterwards. Without this rule, an urgent dependent would find the slot taken by a later job.

use std::collections::BTreeMap;

use proto::v1::JobState;

use super::{Cursor, Planner, lanes::Head};
use crate::{
    Feature, State,
    job::{DependencyState, Job, Phase, TaskPhase},
    resources::shape::Shape,
};

/// The longest time for which a publication keeps its task's capacity. It is retried without a limit during an outage.
const MAX_PUBLICATION_MS: u64 = 5_000;
/// The most dependents of one job that are looked at.
const MAX_DEPENDENTS: usize = 16;
/// With more jobs than this waiting for workers, one of them is taken to come first.
const MAX_RIVALS: usize = 64;

/// A task that has succeeded and given up its capacity, and whose outputs are on their way.
struct FinishingTask {
    /// The position of the worker on which it ran.
    worker: usize,
    job_id: u64,
    ordinal: u32,
    freed: Shape,
    /// The log time from which its capacity is no longer kept, if there is one.
    until_ms: Option<u64>,
}

/// What a worker keeps for dependents.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeptRoom {
    /// One of those jobs.
    pub dependent: u64,
    /// The capacity that is left to others.
    pub left: Shape,
}

impl State {
    /// By session: the capacity that the planner keeps for dependents.
    pub(crate) fn kept_rooms(&self) -> BTreeMap<u64, KeptRoom> {
        Planner::of_responsive(self).kept_rooms
    }
}

impl<'s> Planner<'s> {
    /// Counts the capacity and the licenses of finishing tasks as taken, where a job that would come first waits for them.
    pub(super) fn keep_room_for_dependents(&mut self) {
        if !self.state.has(Feature::Exits) {
            return;
        }

        let mut rivals = None;
        for task in self.finishing_tasks() {
            let mut dependents = self.dependents_of(&task).peekable();
            if dependents.peek().is_none() {
                continue;
            }

            let rivals = rivals.get_or_insert_with(|| self.heads_waiting_for_workers());
            let first =
                dependents.find(|dependent| self.comes_first(*dependent, task.worker, rivals));
            if let Some(dependent) = first {
                self.keep_room_of(&task, dependent);
            }
        }
    }

    fn finishing_tasks(&self) -> Vec<FinishingTask> {
        let mut tasks = Vec::new();

        for (position, worker) in self.workers.iter().enumerate() {
            if !worker.is_finishing {
                continue;
            }

            let holds = &self.state.sessions[&worker.session].holds;
            for &(job_id, ordinal) in holds.exited().iter().chain(holds.publications()) {
                tasks.extend(self.finishing_task(position, job_id, ordinal));
            }
        }
        tasks
    }

    /// `None` for a publication that takes too long, or whose task ran elsewhere.
    fn finishing_task(&self, worker: usize, job_id: u64, ordinal: u32) -> Option<FinishingTask> {
        let job = self.job(job_id);
        let shape = job.settings.shape();

        let (freed, until_ms) = match &job.records.get(&ordinal)?.phase {
            Phase::Leased(lease) => (lease.granted_shape(shape).less(&lease.shape(shape)), None),
            Phase::Publishing(publication) => {
                let until_ms = publication.began_ms + MAX_PUBLICATION_MS;
                let ran_here = publication.fact.session == self.workers[worker].session;
                if !ran_here || until_ms <= self.state.time_ms {
                    return None;
                }
                (*shape, Some(until_ms))
            }
            Phase::Pending | Phase::Backoff { .. } | Phase::Ended(_) => return None,
        };

        Some(FinishingTask {
            worker,
            job_id,
            ordinal,
            freed,
            until_ms,
        })
    }

    /// The jobs of which a task is queued as soon as this one has succeeded. A sequential array waits for itself.
    fn dependents_of(&self, task: &FinishingTask) -> impl Iterator<Item = u64> + use<'s> {
        let state = self.state;
        let FinishingTask {
            job_id, ordinal, ..
        } = *task;
        let job = self.job(job_id);

        let pairs = &state.indexes.open_dependents;
        let others = pairs
            .range((job_id, 0)..=(job_id, u64::MAX))
            .map(|&(_, dependent_id)| dependent_id)
            .take(MAX_DEPENDENTS)
            .filter(move |dependent_id| {
                let dependent = state.jobs.get(*dependent_id);
                dependent.is_some_and(|dependent| waits_only_for(dependent, job_id, job, ordinal))
            });

        let has_successor = job.settings.sequential && is_blocked(job, ordinal + 1);
        others.chain(has_successor.then_some(job_id))
    }

    /// The first job of each bucket that waits for workers, up to one more than [`MAX_RIVALS`].
    fn heads_waiting_for_workers(&self) -> Vec<Head<'s>> {
        let mut heads = Vec::new();

        for mut lane in self.lanes(&Cursor::default()).in_order() {
            while heads.len() <= MAX_RIVALS
                && let Some(head) = lane.pop()
            {
                if self.waits_for_workers(&head) {
                    heads.push(head);
                }
            }
        }
        heads
    }

    /// Whether a job could use a worker, and would be served before all waiting jobs that could.
    fn comes_first(&self, job_id: u64, worker: usize, rivals: &[Head<'s>]) -> bool {
        let job = self.job(job_id);
        let descriptor = self.workers[worker].descriptor;

        let is_paused = self.state.queues[&job.settings.queue].paused;
        let is_stopped = is_paused || job.is_held() || job.is_blocked_by_budget();
        let can_use_worker = job.settings.requirements.shape_on(descriptor).is_some();
        if is_stopped || !can_use_worker || rivals.len() > MAX_RIVALS {
            return false;
        }

        rivals
            .iter()
            .filter(|rival| rival.requirements().shape_on(descriptor).is_some())
            .all(|rival| self.always_precedes(job_id, rival.job_id()))
    }

    /// Whether a job is served before another whatever their queues' fair shares are.
    fn always_precedes(&self, one_id: u64, other_id: u64) -> bool {
        let one = &self.job(one_id).settings;
        let other = &self.job(other_id).settings;
        if one.queue == other.queue {
            return self.state.stands_before(one_id, other_id);
        }

        let standing = |name| {
            let queue = &self.state.queues[name];
            (queue.is_short(&queue.load), queue.policy.tier)
        };
        standing(&one.queue) > standing(&other.queue)
    }

    fn keep_room_of(&mut self, task: &FinishingTask, dependent: u64) {
        let worker = &mut self.workers[task.worker];
        worker.free = worker.free.less(&task.freed);

        let kept = KeptRoom {
            dependent,
            left: worker.free,
        };
        self.kept_rooms.insert(worker.session, kept);

        for (name, count) in &self.job(task.job_id).settings.requirements.licenses {
            *self.licenses.entry(name).or_default() += u64::from(*count);
        }
        self.wake_at(task.until_ms);
    }
}

/// Whether the success of this finishing task, and of the other finishing ones of its job, lets a dependent start a task.
fn waits_only_for(dependent: &Job, job_id: u64, job: &Job, ordinal: u32) -> bool {
    let edges = dependent.after();
    if dependent.released {
        let is_twin = edges
            .iter()
            .any(|edge| edge.job == job_id && edge.is_by_task());
        return is_twin && is_blocked(dependent, ordinal) && dependent.startable();
    }

    let mut open_edges = edges.iter().filter(|edge| !edge.met && !edge.is_by_task());
    let needs_only_this_job = open_edges.all(|edge| {
        edge.job == job_id && edge.bearing(JobState::Succeeded, Some(0)) == DependencyState::Met
    });
    needs_only_this_job && dependent.not_before_ms().is_none() && is_finishing(job)
}

fn is_blocked(job: &Job, ordinal: u32) -> bool {
    ordinal < job.tasks.count() && job.tasks.place(ordinal) == TaskPhase::Blocked
}

/// Whether all processes of a job have ended.
fn is_finishing(job: &Job) -> bool {
    let mut leases = job.records.values().filter_map(|record| record.lease());
    job.counts.queued() == 0 && leases.all(|lease| lease.has_exited)
}
