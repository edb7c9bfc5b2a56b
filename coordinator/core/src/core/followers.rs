//! Reads at a coordinator that follows: its replica asks the leader from which index on they may be answered, one
//! question for all that wait, and they are answered from the state here, once it has got that far.
//!
//! No read waits long here. A read that can't be answered is refused with `NOT_LEADER`, which makes the server retry it
//! for a while.

use proto::internal::{Caller, call_request::Request};

use super::{Core, answered_anywhere, desk::Leadership};
use crate::{calls::Asker, limits, messages::CallId, reads::Reader, refusal};

impl Core {
    /// Records whether the replica knows of another leader. A follower without a leader refuses its pending reads.
    pub(super) fn led(&mut self, led: bool) {
        self.led = led;
        if !led && matches!(self.desk.leadership, Leadership::Following) {
            let readers = self.desk.reads.abandon();
            self.turn_away(readers);
        }
    }

    /// A call arrives where somebody else leads.
    pub(super) fn arrived_at_follower(&mut self, call: CallId, caller: Caller, request: Request) {
        if !self.is_allowed(call, &caller, &request) {
            return;
        }
        if self.led && answered_anywhere(&request) {
            self.desk.reads.push(Reader::Query { asker: Asker { call, caller, parent: None }, request });
        } else {
            self.desk.finish(call, Err(refusal::not_leader()));
        }
    }

    /// Requests a read index for the pending reads. Refuses reads whose index stays unapplied for too long, as when the
    /// leader answers but its entries don't arrive.
    pub(super) fn tend_followers_reads(&mut self) {
        if self.led {
            self.begin_round();
        }
        let late = self.desk.reads.late(self.desk.now_ms.saturating_sub(limits::FOLLOWER_WAIT_MS));
        self.turn_away(late);
    }

    /// Handles a read round that won't be confirmed. A leader retries; a follower refuses the round's reads.
    pub(super) fn read_lost(&mut self, context: u64) {
        if matches!(self.desk.leadership, Leadership::Following) {
            let readers = self.desk.reads.give_up(context);
            self.turn_away(readers);
        } else {
            self.desk.reads.lost(context, self.desk.now_ms);
        }
    }

    pub(super) fn turn_away(&mut self, readers: Vec<Reader>) {
        for reader in readers {
            if let Reader::Query { asker, .. } = reader {
                self.desk.finish(asker.call, Err(refusal::not_leader()));
            }
        }
    }
}
