//! A plan's grants: which tasks of a job come next, and what they add to the loads and take from the budget.

use proto::internal::{GrantRun, OrdinalRange};

use super::{OwnerInQueue, Planner, lanes::Head};
use crate::{
    job::{Job, TaskPhase},
    resources::shape::Shape,
    sharing::queue::Load,
};

/// The position of a job's first choice of resources. Grants ahead and multi-node jobs use no other.
pub(super) const FIRST_ALTERNATIVE: usize = 0;

/// A plan's grants for one job. Tasks with a claim count as granted.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct JobGrants {
    /// Tasks in all.
    count: u32,
    /// The granted tasks whose memory request had grown.
    grown: u32,
    /// The ordinal from which to look for the job's next queued task.
    next_ordinal: u32,
}

/// A number of tasks for one worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Allotment {
    /// The worker's position.
    pub worker: usize,
    pub tasks: usize,
}

/// When a granted task takes its capacity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GrantKind {
    Now,
    /// The task waits on its worker until capacity is free (module `ahead`).
    Ahead,
}

impl<'s> Planner<'s> {
    /// The number of a head's tasks that this plan may still grant.
    pub(super) fn pending(&self, head: &Head) -> u32 {
        let job_id = head.job_id();
        let job = self.job(job_id);
        if self.state.lacks_memory_for_attempts(job) {
            return 0;
        }

        let granted = self.job_grants.get(&job_id).copied().unwrap_or_default();
        let queued = match head.grown {
            Some(ordinal) => {
                let is_placed = self.preempting.placed.contains(&(job_id, ordinal));
                u32::from(job.startable() && !is_placed)
            }
            None => job.counts.pending - (granted.count - granted.grown),
        };

        let below_job_limit = job.remaining_capacity().saturating_sub(granted.count);
        queued.min(below_job_limit)
    }

    /// The ordinal from which to look for a head's next queued task.
    pub(super) fn next_ordinal(&self, head: &Head) -> u32 {
        let granted = self.job_grants.get(&head.job_id());
        granted.map_or(0, |granted| granted.next_ordinal)
    }

    /// A head's first queued task at or above `from`. A head for a task whose memory has grown always gives that task.
    pub(super) fn queued_from(&self, head: &Head, from: u32) -> Option<u32> {
        let run = queued_run(head, self.job(head.job_id()), from)?;
        Some(run.first)
    }

    /// Grants a head's next task on one worker, and takes the capacity for it, which must be free.
    pub(super) fn grant_one(&mut self, head: &Head<'s>, worker: usize, alternative: usize) {
        self.workers[worker].lease(&head.requirements().shapes[alternative]);

        let allotment = Allotment { worker, tasks: 1 };
        self.hand_out(head, &[allotment], alternative, GrantKind::Now);
    }

    /// Proposes grants of a head's lowest queued tasks for the allotments, and returns their number. The caller has already
    /// taken the workers' capacity.
    pub(super) fn hand_out(
        &mut self,
        head: &Head<'s>,
        allotments: &[Allotment],
        alternative: usize,
        kind: GrantKind,
    ) -> u64 {
        let job_id = head.job_id();
        let job = self.job(job_id);
        let mut next_ordinal = self.next_ordinal(head);
        let mut total = 0;

        for allotment in allotments {
            let worker = &mut self.workers[allotment.worker];
            let mut left = allotment.tasks as u32;
            while left > 0
                && let Some(run) = queued_run(head, job, next_ordinal)
            {
                let count = run.count.min(left);
                worker.last_granted_job = Some(job_id);
                self.grants.push(GrantRun {
                    session: worker.session,
                    job_id,
                    tasks: Some(OrdinalRange::run(run.first, count)),
                    ahead: kind == GrantKind::Ahead,
                    alternative: alternative as u32,
                });

                if head.grown.is_none() {
                    next_ordinal = run.first + count;
                }
                left -= count;
                total += count;
            }
        }

        if total > 0 {
            self.count_grants(head, total, alternative, kind);
            self.job_grants.entry(job_id).or_default().next_ordinal = next_ordinal;
            self.note_start(head, allotments);
        }
        u64::from(total)
    }

    /// Adds granted tasks of a head to the plan's loads and licenses, and charges them to its budget.
    pub(super) fn count_grants(
        &mut self,
        head: &Head<'s>,
        tasks: u32,
        alternative: usize,
        kind: GrantKind,
    ) {
        self.count_load(head, tasks, alternative, kind);
        self.tasks_left = self.tasks_left.saturating_sub(tasks as usize);
        self.spend_steps(tasks as usize);
    }

    /// Counts tasks of a head as placed: for their job, their queue, their owner and their licenses.
    pub(super) fn count_load(
        &mut self,
        head: &Head<'s>,
        tasks: u32,
        alternative: usize,
        kind: GrantKind,
    ) {
        let granted = self.job_grants.entry(head.job_id()).or_default();
        granted.count += tasks;
        if let Some(ordinal) = head.grown
            && tasks > 0
        {
            granted.grown += tasks;
            self.preempting.placed.insert((head.job_id(), ordinal));
        }

        let shape = &head.requirements().shapes[alternative];
        let usage = self
            .queue_usage
            .get_mut(head.queue())
            .expect("every queue has a load");
        add_leases(&mut usage.load, shape, tasks, kind);

        if let Some(owner) = head.bucket.owner.as_deref() {
            let queue = self.queue(head.bucket);
            let key = OwnerInQueue {
                queue: head.queue(),
                owner,
            };
            let load = self
                .owner_loads
                .entry(key)
                .or_insert_with(|| queue.load_of(owner));
            add_leases(load, shape, tasks, kind);
        }

        for (name, per_task) in &head.requirements().licenses {
            *self.licenses.entry(name).or_default() += u64::from(*per_task) * u64::from(tasks);
        }
    }
}

/// A head's first run of consecutive queued tasks at or above `from`, or its one task whose memory has grown.
fn queued_run(head: &Head, job: &Job, from: u32) -> Option<OrdinalRange> {
    if let Some(ordinal) = head.grown {
        return Some(OrdinalRange::run(ordinal, 1));
    }

    let (first, count) = job.tasks.next(from, TaskPhase::Pending)?;
    Some(OrdinalRange::run(first, count))
}

fn add_leases(load: &mut Load, shape: &Shape, tasks: u32, kind: GrantKind) {
    for _ in 0..tasks {
        load.lease(shape, kind == GrantKind::Ahead);
    }
}
