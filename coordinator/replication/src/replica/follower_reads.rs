//! Reads at a follower: it asks the leader from which index on it may answer them.
//!
//! A request confirms leadership. A follower that asks in term T has not voted in a later term, nor has the leader of T
//! that takes the request. If these two are a majority of the voters, no later term had a leader when the read was
//! requested, so the leader's commit index, once it covers an entry of T, covers everything committed by then, and no
//! round is needed. If they are not a majority (five voters, or a learner asks), the read joins the leader's next
//! round.
//!
//! Request and answer may be lost, late or duplicated: whenever the index arrives, it is valid for every read that
//! began before the request was sent. Neither message affects anything but reads.

use proto::internal::PeerMessage;
use raft::StateRole;

use super::{Replica, validate::MessageKind};
use crate::ReadReady;

#[cfg(test)]
mod tests;

/// A request that isn't answered is sent again after so long.
const REPEAT_TICKS: u64 = 2;

impl Replica {
    /// Whether this replica follows a known leader.
    pub(super) fn knows_another_leader(&self) -> bool {
        let is_follower = self.node.raft.state == StateRole::Follower;
        is_follower && self.leader().is_some_and(|leader| leader != self.id)
    }

    /// Asks the leader for all reads that wait.
    pub(super) fn ask_leader(&mut self) {
        let context = self.reads.ask(self.ticks);
        self.send_read_request(context);
    }

    /// Repeats the requests that were not answered in time.
    pub(super) fn repeat_read_requests(&mut self) {
        if !self.knows_another_leader() {
            return;
        }
        for context in self.reads.unanswered(self.ticks, REPEAT_TICKS) {
            self.send_read_request(context);
        }
    }

    /// Handles a follower's request for a read index.
    pub(super) fn on_read_asked(&mut self, request: PeerMessage) {
        // A request that can't be answered now is dropped; the follower repeats it.
        if request.term != self.node.raft.term || !self.is_established_leader() {
            return;
        }

        let follower = request.from;
        let context = request.context.to_vec();
        let leader_and_follower = [self.id, follower].into_iter().collect();
        if !self.node.raft.prs().has_quorum(&leader_and_follower) {
            self.reads.wait_for(follower, context, self.ticks);
            return;
        }

        let commit_index = self.node.raft.raft_log.committed;
        self.send_read_answer(follower, context, commit_index);
        self.send_commit_index(follower, commit_index);
    }

    /// Sends the commit index to a follower whose read waits for it, unless it was sent already.
    fn send_commit_index(&mut self, to: u64, commit_index: u64) {
        let was_told = self
            .told_commit
            .get(&to)
            .is_some_and(|told| *told >= commit_index);
        let is_member = self.node.raft.prs().get(to).is_some();
        if is_member && !was_told {
            self.node.raft.send_append(to);
        }
    }

    /// Handles the leader's answer to a request for a read index.
    pub(super) fn on_read_answered(&mut self, message: &PeerMessage) {
        if message.term == self.node.raft.term {
            self.release_reads(&message.context, message.index);
        }
    }

    /// Releases all reads of a round that a quorum or the leader has confirmed.
    pub(super) fn release_reads(&mut self, round_context: &[u8], index: u64) {
        let batch = self.reads.answered(round_context);

        for context in batch.own {
            self.outputs.reads.push(ReadReady { context, index });
        }
        for read in batch.of_followers {
            self.send_read_answer(read.follower, read.context, index);
        }
    }

    fn send_read_request(&mut self, context: Vec<u8>) {
        self.outputs.messages.push(PeerMessage {
            kind: MessageKind::ReadAsked.number(),
            to: self.node.raft.leader_id,
            from: self.id,
            term: self.node.raft.term,
            context: context.into(),
            ..PeerMessage::default()
        });
    }

    fn send_read_answer(&mut self, follower: u64, context: Vec<u8>, index: u64) {
        self.outputs.messages.push(PeerMessage {
            kind: MessageKind::ReadAnswered.number(),
            to: follower,
            from: self.id,
            term: self.node.raft.term,
            index,
            context: context.into(),
            ..PeerMessage::default()
        });
    }
}
