//! The pieces of room from which a reservation is chosen, and the order in which they are preferred.

use super::{Clock, Start};
use crate::resources::shape::Shape;

/// The spare workers that a search compares once it has found a near start.
pub(super) const MAX_SPARES_IF_NEAR: usize = 32;
/// The spare workers that a search compares once it has found a far start.
pub(super) const MAX_SPARES_IF_FAR: usize = 256;
/// The spare workers that a search compares while it has found no start.
pub(super) const MAX_SPARES_IF_UNKNOWN: usize = 2_048;

/// Room for one task or node, or a machine that must stop to make such room.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    pub start: Start,
    /// Absent if there is no worker to reserve.
    pub on: Option<SessionCapacity>,
    /// A machine must be started. Any worker only has to give up its place.
    pub is_place: bool,
    /// The machine will first run tasks that it hasn't got yet.
    is_spoken_for: bool,
}

/// The capacity that is needed on a session's worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SessionCapacity {
    pub session: u64,
    pub shape: Shape,
}

impl Candidate {
    pub fn on_worker(session: u64, shape: Shape, start: Start) -> Self {
        Self {
            start,
            on: Some(SessionCapacity { session, shape }),
            is_place: false,
            is_spoken_for: false,
        }
    }

    /// A place that no worker is in.
    pub fn place(start: Start) -> Self {
        Self {
            start,
            on: None,
            is_place: true,
            is_spoken_for: false,
        }
    }

    /// The place of a worker with this capacity.
    pub fn occupied_place(session: u64, capacity: Shape, start: Start) -> Self {
        Self {
            is_place: true,
            ..Self::on_worker(session, capacity, start)
        }
    }

    /// The place of a machine that isn't reserved until it has got its first tasks.
    pub fn spoken_for(start: Start) -> Self {
        Self {
            is_spoken_for: true,
            ..Self::place(start)
        }
    }

    pub fn session(&self) -> Option<u64> {
        self.on.map(|on| on.session)
    }

    /// The session whose machine must stop.
    pub fn displaced_session(&self) -> Option<u64> {
        self.session().filter(|_| self.is_place)
    }

    /// The candidate's rank, given the sorted sessions that the job has reserved so far. Taking a free place is no move.
    pub fn rank(&self, clock: &Clock, current: &[u64]) -> StartRank {
        let is_current = self
            .on
            .is_none_or(|on| current.binary_search(&on.session).is_ok());
        StartRank::new(clock, &self.start, is_current)
    }

    /// Whether the capacity is still in use, or nobody knows when it comes.
    pub fn awaits_tasks(&self, now: Start) -> bool {
        let is_busy_worker = self.on.is_some() && self.start != now;
        is_busy_worker || self.is_spoken_for || !self.start.is_known()
    }
}

/// The order in which starts are preferred. The best is the least.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StartRank {
    is_far: bool,
    /// A reservation with a near start moves only to a certain one: by guesses alone it would follow the youngest tasks for
    /// ever.
    moves_on_a_guess: bool,
    due_ms: u64,
    moves: bool,
}

impl StartRank {
    pub fn new(clock: &Clock, start: &Start, is_current: bool) -> Self {
        let is_near = clock.is_near(start);
        Self {
            is_far: !is_near,
            moves_on_a_guess: is_near && !is_current && !start.is_certain,
            due_ms: start.due_ms,
            moves: !is_current,
        }
    }
}
