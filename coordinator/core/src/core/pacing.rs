//! Decides when the leader proposes a `Tick`, and holds its entries back after a panic.

use proto::internal::{Tick, command::Command};

use super::context::Context;
use crate::{limits, raft::proposals::Waiter};

/// The pauses of the leader's proposals. Times are local.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    tick_in_flight: bool,
    /// After a dropped proposal, no tick is proposed before this time.
    tick_not_before_ms: u64,
    /// After one of the grid's own commands was dropped for a panic, no entry is proposed before this time.
    entries_not_before_ms: u64,
}

impl Pacing {
    /// Proposes a `Tick` when a timer has expired or spending must be metered. It proposes no further one until an
    /// entry of its own is applied or dropped.
    pub(super) fn fire_timers(&mut self, context: &mut Context) {
        let is_paused = context.now_ms() < self.tick_not_before_ms;
        if self.tick_in_flight || is_paused || !context.is_tick_due() {
            return;
        }

        self.tick_in_flight = true;
        context.propose_urgent(Command::Tick(Tick {}), Waiter::Nobody);
    }

    /// Allows the next tick, because an entry of this coordinator was applied or its term has begun.
    pub(super) fn allow_tick(&mut self) {
        self.tick_in_flight = false;
    }

    /// Allows the next tick after a pause, because a proposed entry will never be committed.
    pub(super) fn dropped(&mut self, now_ms: u64) {
        self.tick_in_flight = false;
        self.tick_not_before_ms = now_ms + limits::DROPPED_PAUSE_MS;
    }

    /// Pauses all entries, because one of the grid's own commands has panicked and will be repeated.
    pub(super) fn panicked(&mut self, now_ms: u64) {
        self.entries_not_before_ms = now_ms + limits::PANIC_PAUSE_MS;
    }

    pub(super) fn allows_entries(&self, now_ms: u64) -> bool {
        now_ms >= self.entries_not_before_ms
    }
}
