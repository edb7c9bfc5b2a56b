//! The consequences of an applied entry for the parts of the core, for workers and for open calls.

use proto::internal::{Entry, command::Command};
use scheduler::{Applied, Event};

use super::parts::Parts;
use crate::{refusal, workers::grants};

impl Parts<'_> {
    /// Passes an entry's events to the history and the watches, and at the leader also to workers and open calls.
    pub(super) fn announce_events(&mut self, index: u64, events: &[Event]) {
        self.history.store_segments(self.context, events);
        self.watches
            .note(index, events, self.context.state(), self.context.now_ms());

        if self.context.leads() {
            self.notify_workers(index, events);
            self.logs.wake(events);
            self.inputs.end(self.context, events);
            self.progress.forget(self.context.state(), events);
            self.planning.note_events(self.context.state(), events);
        }
    }

    /// Sends an entry's instructions to workers, and notifies the workers whose sessions it ended.
    fn notify_workers(&mut self, index: u64, events: &[Event]) {
        for event in events {
            match event {
                Event::SessionOpened { session, .. } => {
                    self.sessions.began(*session, self.context.now_ms())
                }
                Event::SessionEnded {
                    session, reason, ..
                } => {
                    self.sessions
                        .ended(self.context, *session, &reason.to_string());
                    self.logs.ask_again(*session);
                }
                _ => {}
            }
        }

        for (session, batch) in grants::batches(self.context.state(), events) {
            self.instruct(session, index, &batch);
        }
    }

    /// Notes the state's digest, for comparison with the other replicas, if the entry has a mark.
    pub(super) fn note_marks(&mut self, entry: &Entry) {
        let mut has_mark = false;
        let mut wants_whole_digest = false;
        for command in &entry.commands {
            if let Some(Command::Mark(mark)) = &command.command {
                has_mark = true;
                wants_whole_digest |= mark.whole;
            }
        }

        if has_mark {
            self.consistency
                .note(self.context.state(), wants_whole_digest);
        }
    }

    /// Ends all calls whose callers may have lost rights. The rights are checked again when they retry.
    pub(super) fn end_calls_with_stale_rights(&mut self) {
        for call in self.context.calls().bound() {
            self.context.finish(call, Err(refusal::rights_changed()));
        }
    }
}

/// Whether an accepted command of this entry may have reduced a caller's rights.
pub(super) fn has_taken_rights(entry: &Entry, applied: &Applied) -> bool {
    entry
        .commands
        .iter()
        .zip(&applied.outcomes)
        .any(|(command, outcome)| outcome.is_ok() && takes_rights(command))
}

/// Whether this command can reduce a caller's rights.
fn takes_rights(command: &proto::internal::Command) -> bool {
    match &command.command {
        Some(Command::SetRole(set)) => set.revoked,
        Some(Command::SetRevocation(set)) => !set.lifted,
        Some(Command::RevokeToken(_)) => true,
        _ => false,
    }
}
