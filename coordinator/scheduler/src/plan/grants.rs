//! A plan's grants: which tasks of a job come next, and what they add to the loads and take from the budget.

use proto::internal::{GrantRun, OrdinalRange};

use super::{Planner, lanes::Head};
use crate::job::TaskPhase;

/// A plan's grants for one job.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct JobGrants {
    /// Tasks in all.
    count: u32,
    /// The granted tasks whose memory request had grown.
    grown: u32,
    /// The ordinal from which to look for the job's next queued task.
    next: u32,
}

impl<'s> Planner<'s> {
    /// Tasks of a head that this plan may still grant.
    pub(super) fn pending(&self, head: &Head) -> u32 {
        let job = self.job(head.job_id());
        if self.state.lacks_memory_for_attempts(job) {
            return 0;
        }
        let taken = self.taken.get(&head.job_id()).copied().unwrap_or_default();
        let queued = match head.grown {
            Some(ordinal) => u32::from(
                job.startable() && !self.preempting.placed.contains(&(head.job_id(), ordinal)),
            ),
            None => job.counts.pending - (taken.count - taken.grown),
        };
        queued.min(job.remaining_capacity().saturating_sub(taken.count))
    }

    pub(super) fn next_ordinal(&self, head: &Head) -> u32 {
        self.taken.get(&head.job_id()).map_or(0, |taken| taken.next)
    }

    /// A head's first queued task at or above `from`.
    pub(super) fn queued_from(&self, head: &Head, from: u32) -> Option<u32> {
        head.grown.or_else(|| {
            Some(
                self.job(head.job_id())
                    .tasks
                    .next(from, TaskPhase::Pending)?
                    .0,
            )
        })
    }

    /// Proposes grants of a job's lowest queued tasks for `shares` of (worker's position, count); returns their number.
    pub(super) fn hand_out(
        &mut self,
        head: &Head<'s>,
        shares: &[(usize, usize)],
        alternative: usize,
        ahead: bool,
    ) -> u64 {
        let id = head.job_id();
        let job = self.job(head.job_id());
        let mut at = self.next_ordinal(head);
        let mut total = 0u32;
        for (worker, count) in shares {
            let mut left = *count as u32;
            while left > 0 {
                let run = match head.grown {
                    Some(ordinal) => Some((ordinal, 1)),
                    None => job.tasks.next(at, TaskPhase::Pending),
                };
                let Some((first, run)) = run else { break };
                let count = run.min(left);
                self.workers[*worker].granted = id;
                let session = self.workers[*worker].session;
                let tasks = Some(OrdinalRange::run(first, count));
                self.grants.push(GrantRun {
                    session,
                    job_id: id,
                    tasks,
                    ahead,
                    alternative: alternative as u32,
                });
                if head.grown.is_none() {
                    at = first + count;
                }
                left -= count;
                total += count;
            }
        }
        if total > 0 {
            self.count_grants(head, total, alternative, ahead);
            self.taken.entry(id).or_default().next = at;
            self.note_start(head, shares);
        }
        u64::from(total)
    }

    /// Adds `total` granted tasks of a head to the plan's loads, licenses and budget.
    pub(super) fn count_grants(
        &mut self,
        head: &Head<'s>,
        total: u32,
        alternative: usize,
        ahead: bool,
    ) {
        self.count_load(head, total, alternative, ahead);
        self.tasks_left = self.tasks_left.saturating_sub(total as usize);
        self.steps_left = self.steps_left.saturating_sub(total as usize);
    }

    pub(super) fn count_load(
        &mut self,
        head: &Head<'s>,
        total: u32,
        alternative: usize,
        ahead: bool,
    ) {
        let taken = self.taken.entry(head.job_id()).or_default();
        taken.count += total;
        taken.grown += if head.grown.is_some() { total } else { 0 };
        let (load, _) = self
            .loads
            .get_mut(&*head.bucket.queue)
            .expect("every queue has a load");
        let shape = &head.bucket.requirements.shapes[alternative];
        (0..total).for_each(|_| load.lease(shape, ahead));
        self.preempting.placed.extend(
            head.grown
                .filter(|_| total > 0)
                .map(|ordinal| (head.job_id(), ordinal)),
        );
        if let Some(owner) = head.bucket.owner.as_deref() {
            let queue = self
                .state
                .queues
                .get(&head.bucket.queue)
                .expect("a bucket's queue exists");
            let load = self
                .owners
                .entry((&*head.bucket.queue, owner))
                .or_insert_with(|| queue.load_of(owner));
            (0..total).for_each(|_| load.lease(shape, ahead));
        }
        for (name, each) in &head.bucket.requirements.licenses {
            *self.licenses.entry(name).or_default() += u64::from(*each) * u64::from(total);
        }
    }
}
