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
        let raft = &self.node.raft;
        raft.state == StateRole::Follower && raft.leader_id != 0 && raft.leader_id != self.id
    }

    /// Asks the leader for all reads that wait.
    pub(super) fn ask_leader(&mut self) {
        let context = self.reads.ask(self.ticks);
        self.send_read_message(self.node.raft.leader_id, MessageKind::ReadAsked, context, 0);
    }

    /// Repeats the requests that were not answered in time.
    pub(super) fn repeat_read_requests(&mut self) {
        if self.knows_another_leader() {
            for context in self.reads.unanswered(self.ticks, REPEAT_TICKS) {
                self.send_read_message(
                    self.node.raft.leader_id,
                    MessageKind::ReadAsked,
                    context,
                    0,
                );
            }
        }
    }

    /// Handles a follower's request for a read index.
    pub(super) fn on_read_asked(&mut self, message: PeerMessage) {
        // A request from another term is dropped; the follower asks again once it knows its leader. Until an entry of
        // this term is committed, the commit index may be older than what an earlier leader acknowledged.
        let raft = &self.node.raft;
        if message.term != raft.term || !self.leading() || !raft.commit_to_current_term() {
            return;
        }
        if raft
            .prs()
            .has_quorum(&[self.id, message.from].into_iter().collect())
        {
            let index = raft.raft_log.committed;
            self.send_read_message(
                message.from,
                MessageKind::ReadAnswered,
                message.context.to_vec(),
                index,
            );
            self.send_commit_index(message.from, index);
        } else {
            self.reads
                .wait_for(message.from, message.context.to_vec(), self.ticks);
        }
    }

    /// Sends the commit index to a follower whose read waits for it, unless it was sent already.
    fn send_commit_index(&mut self, to: u64, commit: u64) {
        if self.told_commit.get(&to).is_none_or(|told| *told < commit)
            && self.node.raft.prs().get(to).is_some()
        {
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
    pub(super) fn release_reads(&mut self, context: &[u8], index: u64) {
        let answered = self.reads.answered(context);
        self.outputs.reads.extend(
            answered
                .own
                .into_iter()
                .map(|context| ReadReady { context, index }),
        );
        for (member, context) in answered.of_followers {
            self.send_read_message(member, MessageKind::ReadAnswered, context, index);
        }
    }

    fn send_read_message(&mut self, to: u64, kind: MessageKind, context: Vec<u8>, index: u64) {
        let from = self.id;
        let term = self.node.raft.term;
        let kind = kind.number();
        let message = PeerMessage {
            kind,
            to,
            from,
            term,
            index,
            context: context.into(),
            ..PeerMessage::default()
        };
        self.outputs.messages.push(message);
    }
}
