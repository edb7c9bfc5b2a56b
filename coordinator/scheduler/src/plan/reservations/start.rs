//! The expected start of a job that waits for running tasks to end.

use super::Contender;
use crate::{
    job::{Job, Lease},
    plan::{Planner, Worker},
    resources::{session::Session, shape::Shape},
};

/// The longest time limit with which a task is backfilled beside one that may end at any moment.
const SHORT_MS: u64 = 60_000;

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
            review_ms: self.review_ms.into_iter().chain(other.review_ms).min(),
        };
        if both.is_known() { both } else { Self::UNKNOWN }
    }
}

/// The times by which one reservation judges tasks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clock {
    pub now_ms: u64,
    /// The time at which the reservation was made.
    pub since_ms: u64,
    patience_ms: u64,
}

impl Clock {
    pub fn is_near(&self, start: &Start) -> bool {
        start.backfill_ms <= self.now_ms + self.patience_ms
    }

    /// The end of a task that began at a time, with a limit or with 0 for none.
    pub fn end(&self, began_ms: u64, limit_ms: u64) -> Start {
        // The patience grows with the wait, so that a stream of long tasks can't keep the start unknown for ever.
        let patience_ms = self.patience_ms.max(began_ms.saturating_sub(self.since_ms));
        let limit_end_ms = began_ms.saturating_add(limit_ms);
        let overdue_ms = limit_end_ms.saturating_add(patience_ms);
        let review_ms = Some(overdue_ms);
        if overdue_ms <= self.now_ms {
            Start::UNKNOWN
        } else if limit_ms == 0 {
            let backfill_ms = self.now_ms + SHORT_MS.min(self.patience_ms);
            Start {
                awaits_parent: false,
                due_ms: overdue_ms,
                is_certain: false,
                backfill_ms,
                review_ms,
            }
        } else {
            Start {
                is_certain: self.now_ms < limit_end_ms,
                review_ms,
                ..Start::at(limit_end_ms.max(self.now_ms))
            }
        }
    }

    /// Lets tasks end in their expected order until `frees` says that this is enough.
    pub fn after<T>(&self, mut ends: Vec<(Start, T)>, mut frees: impl FnMut(T) -> bool) -> Start {
        ends.sort_by_key(|(end, _)| *end);
        let mut start = Start::at(self.now_ms);
        for (end, task) in ends {
            start = start.and(end);
            if frees(task) {
                return start;
            }
        }
        // The rest has gone to grants and claims of this plan.
        start.and(self.end(self.now_ms, 0))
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
    pub(super) fn ends_on<'a>(
        &'a self,
        holder: &Contender,
        clock: Clock,
        session: &'a Session,
    ) -> impl Iterator<Item = (Start, (&'a Job, &'a Lease))> + use<'a, 's> {
        let own_gang = (holder.requirements.nodes > 0).then_some(holder.job);
        session
            .holds
            .leases
            .iter()
            .filter_map(move |&(id, ordinal)| {
                let job = self.job(id);
                let record = job.records.get(&ordinal)?;
                let lease = record.lease()?;
                let end = match record.eviction.as_deref() {
                    Some(stop) => clock.end(stop.since_ms, stop.stopped_ms() - stop.since_ms),
                    // The job's own nodes were asked to stop when it got the reservation.
                    None if own_gang == Some(id) => clock.end(
                        if clock.since_ms > 0 {
                            clock.since_ms
                        } else {
                            clock.now_ms
                        },
                        0,
                    ),
                    None => clock.end(lease.granted_ms, job.settings.requirements.time_limit_ms),
                };
                let awaits_parent = self.state.indexes.children_of(id).next().is_some();
                Some((
                    Start {
                        awaits_parent,
                        ..end
                    },
                    (job, lease),
                ))
            })
    }

    /// The moment at which a worker has room of this shape for a job.
    pub(super) fn start_on(
        &self,
        holder: &Contender,
        clock: &Clock,
        worker: &Worker,
        shape: &Shape,
    ) -> Start {
        let mut others = worker.reserved.iter().filter(|kept| {
            !kept.admits(holder.requirements) && !self.passes(holder, &kept.reservation)
        });
        if others.any(|kept| !shape.fits(&worker.free.less(&kept.shape))) {
            return Start::UNKNOWN;
        }
        if shape.fits(&worker.free) {
            return Start::at(clock.now_ms);
        }
        let ends = self
            .state
            .sessions
            .get(&worker.session)
            .into_iter()
            .flat_map(|one| self.ends_on(holder, *clock, one));
        let mut free = worker.free;
        clock.after(
            ends.filter(|(_, (_, lease))| !lease.ahead).collect(),
            |(job, lease)| {
                free.add(&lease.shape(job.settings.shape()));
                shape.fits(&free)
            },
        )
    }
}
