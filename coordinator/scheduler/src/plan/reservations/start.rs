//! The expected start of a job that waits for running tasks to end.

use super::Contender;
use crate::{
    job::{Job, Lease},
    plan::{Planner, Worker, earliest},
    resources::{session::Session, shape::Shape},
};

/// The longest time limit with which a task is backfilled beside one that may end at any moment.
const SHORT_MS: u64 = 60_000;
/// The time limit of a task that has none.
pub(super) const NO_TIME_LIMIT: u64 = 0;

/// The moment at which some room is free. All times are log times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Start {
    /// A task in the way has submitted a job that hasn't ended. Such tasks are counted on last.
    pub awaits_parent: bool,
    /// The estimate; `u64::MAX` if there is none.
    pub due_ms: u64,
    /// Time limits enforce the estimate.
    pub is_certain: bool,
    /// The time by which a backfilled task must end.
    pub backfill_ms: u64,
    /// The time at which the first task in the way is overdue.
    pub review_ms: Option<u64>,
}

impl Start {
    pub const UNKNOWN: Self = Self {
        awaits_parent: false,
        due_ms: u64::MAX,
        is_certain: false,
        backfill_ms: u64::MAX,
        review_ms: None,
    };

    pub fn at(time_ms: u64) -> Self {
        Self {
            awaits_parent: false,
            due_ms: time_ms,
            is_certain: true,
            backfill_ms: time_ms,
            review_ms: None,
        }
    }

    /// The start on a machine that begins to boot now.
    pub fn after_boot(now_ms: u64, boot_ms: u64) -> Self {
        Self {
            due_ms: now_ms + boot_ms.max(1),
            is_certain: false,
            ..Self::at(now_ms)
        }
    }

    /// The start in the room of evicted tasks, which may stop at any moment and are given up at `overdue_ms`.
    pub fn after_evictions(now_ms: u64, overdue_ms: u64) -> Self {
        Self {
            due_ms: overdue_ms.max(now_ms + 1),
            is_certain: false,
            review_ms: (overdue_ms > now_ms).then_some(overdue_ms),
            ..Self::at(now_ms)
        }
    }

    pub fn is_known(&self) -> bool {
        self.due_ms < u64::MAX
    }

    /// The start of a job that waits for both.
    pub fn and(self, other: Self) -> Self {
        let both = Self {
            awaits_parent: self.awaits_parent || other.awaits_parent,
            due_ms: self.due_ms.max(other.due_ms),
            is_certain: self.is_certain && other.is_certain,
            backfill_ms: self.backfill_ms.max(other.backfill_ms),
            review_ms: earliest(self.review_ms, other.review_ms),
        };
        if both.is_known() { both } else { Self::UNKNOWN }
    }
}

/// A lease, and the moment at which it is expected to end.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaseEnd<'s> {
    at: Start,
    pub job_id: u64,
    pub job: &'s Job,
    pub lease: &'s Lease,
}

impl LeaseEnd<'_> {
    /// The resources of the lease.
    pub fn shape(&self) -> Shape {
        self.lease.shape(self.job.settings.shape())
    }
}

/// The times by which one reservation judges tasks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clock {
    pub now_ms: u64,
    /// The time at which the reservation was made.
    pub since_ms: u64,
    pub patience_ms: u64,
}

impl Clock {
    pub fn is_near(&self, start: &Start) -> bool {
        start.backfill_ms <= self.now_ms + self.patience_ms
    }

    /// The end of a task that began at a time, with a time limit or [`NO_TIME_LIMIT`]. It is unknown once the task has
    /// outlasted its limit by the patience.
    pub fn end(&self, began_ms: u64, limit_ms: u64) -> Start {
        // The patience grows with the wait, so that a stream of long tasks can't keep the start unknown for ever.
        let waited_ms = began_ms.saturating_sub(self.since_ms);
        let patience_ms = self.patience_ms.max(waited_ms);

        let limit_end_ms = began_ms.saturating_add(limit_ms);
        let overdue_ms = limit_end_ms.saturating_add(patience_ms);
        if overdue_ms <= self.now_ms {
            return Start::UNKNOWN;
        }

        if limit_ms == NO_TIME_LIMIT {
            return Start {
                awaits_parent: false,
                due_ms: overdue_ms,
                is_certain: false,
                backfill_ms: self.now_ms + SHORT_MS.min(self.patience_ms),
                review_ms: Some(overdue_ms),
            };
        }

        Start {
            is_certain: self.now_ms < limit_end_ms,
            review_ms: Some(overdue_ms),
            ..Start::at(limit_end_ms.max(self.now_ms))
        }
    }

    /// Passes the leases to `frees_enough` in the order of their ends, and returns the moment at which it first says yes.
    pub fn after(
        &self,
        mut ends: Vec<LeaseEnd>,
        mut frees_enough: impl FnMut(&LeaseEnd) -> bool,
    ) -> Start {
        ends.sort_by_key(|end| end.at);

        let mut start = Start::at(self.now_ms);
        for end in &ends {
            start = start.and(end.at);
            if frees_enough(end) {
                return start;
            }
        }

        // The rest has gone to grants and claims of this plan.
        start.and(self.end(self.now_ms, NO_TIME_LIMIT))
    }

    /// The end of a task that only uploads its outputs, given the end that was expected while it ran. What is left of its
    /// time limit is no time for backfill.
    fn end_of_upload(&self, while_running: Start) -> Start {
        if !while_running.is_known() {
            return while_running;
        }

        let soon_ms = self.now_ms + SHORT_MS.min(self.patience_ms);
        Start {
            due_ms: while_running.due_ms.min(soon_ms),
            backfill_ms: while_running.backfill_ms.min(soon_ms),
            is_certain: false,
            ..while_running
        }
    }

    /// The end of a node of the reserving job itself. Those were asked to stop when the job got the reservation.
    fn end_of_own_node(&self) -> Start {
        // Before rules 9, a stored reservation has no age.
        let stopped_ms = if self.since_ms > 0 {
            self.since_ms
        } else {
            self.now_ms
        };
        self.end(stopped_ms, NO_TIME_LIMIT)
    }
}

impl<'s> Planner<'s> {
    pub(super) fn clock(&self, holder: &Contender, since_ms: u64) -> Clock {
        Clock {
            now_ms: self.state.time_ms,
            since_ms,
            patience_ms: self.state.queues[holder.queue()].patience_ms(),
        }
    }

    /// The expected end of each lease of a worker.
    pub(super) fn ends_on(
        &self,
        holder: &Contender,
        clock: &Clock,
        session: &Session,
    ) -> impl Iterator<Item = LeaseEnd<'s>> {
        let leases = session.holds.leases().iter();
        leases.filter_map(move |&(job_id, ordinal)| self.end_of(holder, clock, job_id, ordinal))
    }

    /// The expected end of a task's lease, if it has one.
    pub(super) fn end_of(
        &self,
        holder: &Contender,
        clock: &Clock,
        job_id: u64,
        ordinal: u32,
    ) -> Option<LeaseEnd<'s>> {
        let job = self.job(job_id);
        let record = job.records.get(&ordinal)?;
        let lease = record.lease()?;

        let mut at = if let Some(eviction) = record.eviction.as_deref() {
            clock.end(eviction.since_ms, eviction.stopped_ms() - eviction.since_ms)
        } else if holder.is_multi_node() && holder.job == job_id {
            clock.end_of_own_node()
        } else {
            clock.end(lease.granted_ms, job.settings.requirements.time_limit_ms)
        };
        if lease.has_exited {
            at = clock.end_of_upload(at);
        }
        at.awaits_parent = self.awaited_children(job_id, ordinal).next().is_some();

        Some(LeaseEnd {
            at,
            job_id,
            job,
            lease,
        })
    }

    /// Whether another job's reservation keeps a job from capacity of this shape on a worker.
    pub(super) fn is_behind_reservation(
        &self,
        holder: &Contender,
        worker: &Worker,
        shape: &Shape,
    ) -> bool {
        worker.reserved.iter().any(|other| {
            !other.admits(holder.requirements)
                && !self.passes(holder, &other.reservation)
                && !worker.fits_beside(shape, other)
        })
    }

    /// The moment at which a worker has capacity of this shape for a job.
    pub(super) fn start_on(
        &self,
        holder: &Contender,
        clock: &Clock,
        worker: &Worker,
        shape: &Shape,
    ) -> Start {
        if self.is_behind_reservation(holder, worker, shape) {
            return Start::UNKNOWN;
        }
        if shape.fits(&worker.free) {
            return Start::at(clock.now_ms);
        }

        let mut ends = Vec::new();
        if let Some(session) = self.state.sessions.get(&worker.session) {
            // A lease that is held ahead has no capacity to give back, and one that uploads has only scratch space.
            let lacks_scratch = shape.scratch_gib > worker.free.scratch_gib;
            ends.extend(
                self.ends_on(holder, clock, session).filter(|end| {
                    end.lease.holds_slot() || (end.lease.has_exited && lacks_scratch)
                }),
            );
        }

        let mut free = worker.free;
        clock.after(ends, |end| {
            free.add(&end.shape());
            shape.fits(&free)
        })
    }
}
