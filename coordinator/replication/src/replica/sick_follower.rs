//! A follower with a sick disk: it keeps its leader in office, and lets the others campaign first.

use proto::internal::PeerMessage;
use raft::{
    StateRole,
    eraftpb::{Message, MessageType},
};

use super::Replica;
use crate::DiskState;

/// A follower whose log has been stuck for ten seconds answers no heartbeat, so that it counts as down.
const SILENCE_TICKS: u32 = 200;

impl Replica {
    /// Whether a message may overtake the writes that are under way. Otherwise syncs that outlast an election timeout
    /// would depose the leader, and no election could succeed on such disks.
    ///
    /// The answer to a heartbeat vouches for its term and for no entry, so only that term must be durable. It waits
    /// for a quick sync all the same, because a leader follows an early answer with a needless append.
    pub(super) fn may_overtake_writes(&self, message: &Message) -> bool {
        let answers_heartbeat = message.get_msg_type() == MessageType::MsgHeartbeatResponse;
        let is_term_durable = message.term <= self.held.persisted_term();
        let is_write_late = u64::from(self.disk.log_ticks()) >= self.election_ticks() / 2;

        answers_heartbeat && is_term_durable && is_write_late
    }

    /// Takes a heartbeat without an answer if the log is stuck, and returns whether it did. Answers would pile up behind
    /// the write, or draw entries that do. The member still knows its leader, so it can relay calls.
    pub(super) fn absorb_heartbeat(&mut self, heartbeat: &PeerMessage) -> bool {
        if self.disk.log_ticks() < SILENCE_TICKS || self.leading() {
            return false;
        }

        let raft = &mut self.node.raft;
        let is_from_known_leader = heartbeat.term == raft.term && heartbeat.from == raft.leader_id;
        if is_from_known_leader {
            raft.election_elapsed = 0;
        }
        is_from_known_leader || heartbeat.term < raft.term
    }

    /// Advances raft-rs by one tick. A follower with a sick disk waits one election timeout longer, which is longer than
    /// any healthy one does. It must campaign in the end, because it may have the only complete log.
    pub(super) fn tick_raft(&mut self) {
        let raft = &mut self.node.raft;
        let is_sick_follower =
            raft.state == StateRole::Follower && self.disk.state() != DiskState::Ok;
        let extended_timeout = raft.randomized_election_timeout() + raft.election_timeout();

        if is_sick_follower && raft.election_elapsed < extended_timeout {
            // The time still counts, since a member refuses its vote until an election timeout has passed.
            raft.election_elapsed += 1;
            return;
        }

        self.node.tick();
        self.timeout.ticked(&self.node);
    }
}
