//! The number of jobs that may reserve. Each reservation costs every plan some time, and may leave room idle.

use super::{Contender, PlannedReservation};
use crate::{limits, plan::Planner};

/// Jobs of which only the first few may reserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Line<'a> {
    queue: &'a str,
    /// Each owner has a line for reservations without workers, or other owners' sold-out pools could use up all turns.
    owner: Option<&'a str>,
}

impl<'a> Line<'a> {
    pub fn of_workers(job: &Contender<'a>) -> Self {
        Self {
            queue: job.queue(),
            owner: None,
        }
    }

    /// A multi-node job stands in its queue's line, whatever it reserves.
    pub fn of_parts(job: &Contender<'a>) -> Self {
        Self {
            queue: job.queue(),
            owner: (!job.is_multi_node()).then_some(job.owner),
        }
    }

    fn is_of_kind(&self, reservation: &PlannedReservation) -> bool {
        self.owner.is_some() == reservation.has_only_parts()
    }
}

impl<'s> Planner<'s> {
    /// Whether a job may make a new reservation of a line's kind.
    pub(super) fn has_turn(&self, job: &Contender, line: Line) -> bool {
        let tried = self.reserving.tried.get(&line).copied().unwrap_or_default();
        if tried >= limits::RESERVATIONS_OF_A_QUEUE {
            return false;
        }

        let earlier = self.reserving.held.iter().filter(|other| {
            line.is_of_kind(other)
                && line.owner.is_none_or(|owner| owner == other.holder.owner)
                && other.holder.stands_before(job)
        });
        earlier.count() < limits::RESERVATIONS_OF_A_QUEUE
            && !self.grid_has_reserved_enough(job, line)
    }

    /// Whether jobs of at least this one's standing have all the reservations of a line's kind that there may be.
    pub(super) fn grid_has_reserved_enough(&self, job: &Contender, line: Line) -> bool {
        let reservations = self.reserving.held.iter();
        let ahead = reservations
            .filter(|other| line.is_of_kind(other) && other.holder.standing >= job.standing);
        ahead.count() >= limits::RESERVATIONS
    }

    /// Whether the grid may have one more reservation of this one's kind.
    pub(super) fn grid_has_room_for(&self, reservation: &PlannedReservation) -> bool {
        let holder = &reservation.holder;
        let line = if reservation.has_only_parts() {
            Line::of_parts(holder)
        } else {
            Line::of_workers(holder)
        };
        !self.grid_has_reserved_enough(holder, line)
    }

    pub(super) fn count_try(&mut self, line: Line<'s>) {
        *self.reserving.tried.entry(line).or_default() += 1;
    }
}
