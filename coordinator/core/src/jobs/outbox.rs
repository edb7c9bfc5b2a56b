//! The leader opens or closes the outbox as its settings say, and writes to the log how far its ends were sent.

use proto::internal::{SetOutbox, command::Command};

use crate::{core::context::Context, raft::proposals::Waiter};
use scheduler::Feature;

/// Interval between proposals. A lost proposal is repeated after it; a repeat changes nothing.
const PAUSE_MS: u64 = 250;

/// The position up to which this coordinator has sent the outbox.
#[derive(Debug, Default)]
pub(crate) struct OutboxCursor {
    position: u64,
    not_before_ms: u64,
}

impl OutboxCursor {
    /// All ends below this position were sent. That stays true in every later term.
    pub(crate) fn advance(&mut self, position: u64) {
        self.position = self.position.max(position);
    }

    /// Proposes to open, close or advance the replicated outbox, if it is out of date.
    pub(crate) fn tick(&mut self, context: &mut Context) {
        let (outbox, open) = (context.state().outbox(), context.settings().sends_ends);
        let differs = outbox.is_open() != open || self.position > outbox.first();
        if differs && context.now_ms() >= self.not_before_ms && context.state().has(Feature::Outbox) {
            self.not_before_ms = context.now_ms() + PAUSE_MS;
            context.propose_urgent(Command::SetOutbox(SetOutbox { open, sent: self.position }), Waiter::Nobody);
        }
    }
}
