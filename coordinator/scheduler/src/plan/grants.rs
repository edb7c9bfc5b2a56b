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
#[derive(Debug, Default)]
pub(super) struct JobGrants {
    /// Tasks in all.
    count: u32,
    /// The granted tasks whose memory request had grown.
    grown: u32,
    /// The ordinal from which to look for the job's next queued task.
    next_ordinal: u32,
    /// The queued tasks below `next_ordinal` that were left for the workers to which they are hinted, lowest first.
    passed_over: Vec<PassedTask>,
}

#[derive(Debug, Clone, Copy)]
struct PassedTask {
    ordinal: u32,
    session: u64,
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

        let granted = self.job_grants.get(&job_id);
        let count = granted.map_or(0, |granted| granted.count);
        let grown = granted.map_or(0, |granted| granted.grown);
        let queued = match head.grown {
            Some(ordinal) => {
                let is_placed = self.preempting.placed.contains(&(job_id, ordinal));
                u32::from(job.startable() && !is_placed)
            }
            None => job.counts.pending - (count - grown),
        };

        let below_job_limit = job.remaining_capacity().saturating_sub(count);
        queued.min(below_job_limit)
    }

    /// Whether a job has a grant or a claim in this plan.
    pub(super) fn has_placed_tasks(&self, job_id: u64) -> bool {
        let granted = self.job_grants.get(&job_id);
        granted.is_some_and(|granted| granted.count > 0)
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

    /// Like [`Self::grant_one`], for a later task. The queued tasks before it are left to the next plan.
    pub(super) fn grant_out_of_order(
        &mut self,
        head: &Head<'s>,
        ordinal: u32,
        worker: usize,
        alternative: usize,
    ) {
        let job_id = head.job_id();
        if head.grown.is_none() {
            self.job_grants.entry(job_id).or_default().next_ordinal = ordinal + 1;
        }

        let worker = &mut self.workers[worker];
        worker.lease(&head.requirements().shapes[alternative]);
        self.grants.push(GrantRun {
            session: worker.session,
            job_id,
            tasks: Some(OrdinalRange::run(ordinal, 1)),
            ahead: false,
            alternative: alternative as u32,
        });
        self.count_grants(head, 1, alternative, GrantKind::Now);
    }

    /// Proposes grants of a head's next queued tasks for the allotments, and returns their number. The caller has already
    /// taken the workers' capacity.
    pub(super) fn hand_out(
        &mut self,
        head: &Head<'s>,
        allotments: &[Allotment],
        alternative: usize,
        kind: GrantKind,
    ) -> u64 {
        let job_id = head.job_id();
        let mut total = 0;

        for allotment in allotments {
            let mut left = allotment.tasks as u32;
            while left > 0
                && let Some(run) = self.take_tasks(head, allotment.worker, left, allotments)
            {
                let worker = &mut self.workers[allotment.worker];
                worker.last_granted_job = Some(job_id);
                self.grants.push(GrantRun {
                    session: worker.session,
                    job_id,
                    tasks: Some(run),
                    ahead: kind == GrantKind::Ahead,
                    alternative: alternative as u32,
                });

                left -= run.count;
                total += run.count;
            }
        }

        if total > 0 {
            self.count_grants(head, total, alternative, kind);
            self.note_start(head, allotments);
        }
        u64::from(total)
    }

    /// Takes up to `most` consecutive tasks of a head for a worker: the lowest ones, unless the job has hints.
    fn take_tasks(
        &mut self,
        head: &Head<'s>,
        worker: usize,
        most: u32,
        allotments: &[Allotment],
    ) -> Option<OrdinalRange> {
        let job_id = head.job_id();
        if head.grown.is_none() && self.hints.has_job(job_id) {
            let ordinal = self.take_task_by_hints(head, worker, allotments)?;
            return Some(OrdinalRange::run(ordinal, 1));
        }

        let run = queued_run(head, self.job(job_id), self.next_ordinal(head))?;
        let count = run.count.min(most);
        if head.grown.is_none() {
            self.job_grants.entry(job_id).or_default().next_ordinal = run.first + count;
        }
        Some(OrdinalRange::run(run.first, count))
    }

    /// Takes a head's lowest queued task that isn't left for another worker. If all are, it takes the highest of them, for
    /// which the least was fetched.
    fn take_task_by_hints(
        &mut self,
        head: &Head<'s>,
        worker: usize,
        allotments: &[Allotment],
    ) -> Option<u32> {
        let job_id = head.job_id();
        let session = self.workers[worker].session;

        let passed_over = &mut self.job_grants.entry(job_id).or_default().passed_over;
        if let Some(position) = passed_over.iter().position(|task| task.session == session) {
            return Some(passed_over.remove(position).ordinal);
        }

        while let Some(ordinal) = self.queued_from(head, self.next_ordinal(head)) {
            let holder = self.session_that_keeps(job_id, ordinal, allotments);
            let granted = self.job_grants.entry(job_id).or_default();
            granted.next_ordinal = ordinal + 1;

            match holder {
                Some(other) if other != session => granted.passed_over.push(PassedTask {
                    ordinal,
                    session: other,
                }),
                Some(_) | None => return Some(ordinal),
            }
        }

        let passed_over = &mut self.job_grants.entry(job_id).or_default().passed_over;
        passed_over.pop().map(|task| task.ordinal)
    }

    /// The session for which a hinted task is left. That worker must run a task of the job, or get one now, so a job that
    /// runs one task at a time stays in order.
    fn session_that_keeps(
        &self,
        job_id: u64,
        ordinal: u32,
        allotments: &[Allotment],
    ) -> Option<u64> {
        let session = self.hints.unexpired_holder(self.state, job_id, ordinal)?;
        let position = self.position_of(session)?;

        let gets_one_now = self.workers[position].last_granted_job == Some(job_id)
            || allotments.iter().any(|other| other.worker == position);
        (gets_one_now || self.state.runs_task_of(session, job_id)).then_some(session)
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
        if self.use_credit(head, tasks) {
            return;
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
