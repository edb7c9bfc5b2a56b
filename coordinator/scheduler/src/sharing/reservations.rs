//! Reservations: whose turn it is for room that isn't free yet. `docs/design/scheduling.md` has the rule, and
//! `plan::reservations` applies it. The state keeps only what a plan can't derive: the order, the age and the place.

mod legacy;

use std::{borrow::Cow, cmp::Reverse};

use proto::internal::{ChangeReservations, Reservation, command::Command};

pub(crate) use self::legacy::{GangReservation, QueueReservation};
use crate::{
    Feature, State,
    resources::shape::Shape,
    sharing::queue::{Load, Queue},
};

/// A task that still runs this long after it submitted a job may be waiting for it. One that submits its successor and
/// exits must neither hand on its room nor be stopped by a budget. The second makes this number part of the rules.
pub(crate) const CHILD_WAIT_MS: u64 = 3_000;

/// A job's right to capacity, apart from fair share. A reservation yields to a higher precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Precedence {
    /// The job's queue stays within its guarantee if the job starts.
    pub guaranteed: bool,
    pub tier: i32,
}

impl Queue {
    /// The standing of one more task of this shape at `load`, or of all nodes of a job.
    pub fn standing(&self, load: &Load, shape: &Shape, nodes: u32) -> Precedence {
        Precedence {
            guaranteed: self.is_guaranteed(&load.with(shape, nodes.max(1)), shape),
            tier: self.policy.tier,
        }
    }
}

impl State {
    /// The reservations, oldest first. One whose job has stopped waiting stays until the next plan.
    pub fn reservations(&self) -> Cow<'_, [Reservation]> {
        if self.has(Feature::Reservations) {
            Cow::Borrowed(&self.reservations)
        } else {
            self.former_reservations().into()
        }
    }

    /// Whether a plan may have something to reserve although the grid has no worker: the parts of limits for which jobs
    /// compete while their pools are at zero.
    pub fn reserves_without_workers(&self) -> bool {
        let is_limited = |queue: &Queue| queue.has_limits() || !queue.quotas.is_empty();

        self.sessions.is_empty()
            && self.has_pools()
            && (!self.licenses.by_name.is_empty() || self.queues.values().any(is_limited))
    }

    /// A sort key that puts jobs of a greater standing first.
    pub(crate) fn by_standing(&self, id: u64) -> Reverse<Option<Precedence>> {
        Reverse(self.jobs.get(id).and_then(|job| {
            let queue = self.queues.get(&job.settings.queue)?;
            Some(queue.standing(&queue.load, job.settings.shape(), job.settings.nodes()))
        }))
    }

    /// The commands that leave the `kept` reservations, followed by the `added` ones.
    pub(crate) fn commands_for(
        &self,
        mut kept: Vec<Reservation>,
        added: Vec<Reservation>,
    ) -> Vec<Command> {
        if !self.has(Feature::Reservations) {
            return self.former_commands_for(&[kept, added].concat());
        }
        let jobs = self.reservations.iter().map(|old| old.job_id);
        let released = jobs
            .filter(|id| kept.iter().all(|one| one.job_id != *id))
            .collect();
        kept.retain(|one| !self.reservations.contains(one));
        let change = ChangeReservations {
            released,
            moved: kept,
            added,
        };
        Vec::from_iter(
            (change != ChangeReservations::default())
                .then_some(Command::ChangeReservations(change)),
        )
    }
}
