//! Turns each `Ready` of raft-rs into outputs: messages, a write for the log, and committed entries.

use bytes::Bytes;
use proto::internal::{LogEntry, SnapshotMetadata};
use raft::{
    Ready,
    eraftpb::{Entry, EntryType, Message, MessageType},
};

use super::{MESSAGE_BYTES, Replica, batch, convert, unpersisted::WriteState};
use crate::{Committed, Write};

/// Ticks that a changed commit index waits for another write before it is written on its own.
const LAZY_COMMIT_TICKS: u64 = 10;

impl Replica {
    /// Moves a `Ready` into the outputs, except for the messages that must wait for the disk.
    pub(super) fn take_ready(&mut self, mut ready: Ready) {
        let number = ready.number();
        self.send(ready.take_messages());

        let snapshot = convert::snapshot_from_raft(ready.snapshot());
        if let Some(metadata) = &snapshot {
            self.begin_install(metadata, number);
        }

        let entries = ready
            .entries()
            .iter()
            .map(convert::entry_from_raft)
            .collect();
        self.node.mut_store().append(ready.take_entries());

        for entry in ready.take_committed_entries() {
            self.take_committed(entry);
        }
        for read_state in ready.take_read_states() {
            self.release_reads(&read_state.request_ctx, read_state.index);
        }

        let mut messages = ready.take_persisted_messages();
        let overtaking = messages
            .extract_if(.., |message| self.may_overtake_writes(message))
            .collect();
        self.send(overtaking);

        let write = self.write_for(&ready, entries, snapshot);
        let write_state = WriteState::of(write.as_ref());
        self.held
            .push(number, self.node.raft.term, write_state, messages);
        self.outputs.write = write;

        self.node.advance_append_async(ready);
        self.release_persisted();
    }

    /// Replaces the log in memory and the members by a leader's snapshot, and asks the state machine to load it.
    fn begin_install(&mut self, metadata: &SnapshotMetadata, write_number: u64) {
        self.node.mut_store().install(metadata.clone());
        self.set_members(metadata.configuration.clone().unwrap_or_default());

        // The snapshot doesn't show whether the proposals up to its index were committed, so they are forgotten.
        self.undecided = self.undecided.split_off(&(metadata.index + 1));

        self.installing = Some(write_number);
        self.applied_goal = self.applied_goal.max(metadata.index);
        self.outputs.install = Some(metadata.clone());
    }

    /// Hands a committed entry to the state machine. A change of members is applied here, and carries no data.
    fn take_committed(&mut self, entry: Entry) {
        let mut committed = Committed {
            index: entry.index,
            term: entry.term,
            data: Bytes::new(),
            members: None,
            proposal: self.decide_proposal(&entry),
        };

        if entry.get_entry_type() == EntryType::EntryConfChangeV2 {
            committed.members = self.apply_change(&entry.data);
        } else {
            committed.data = entry.data;
        }
        self.outputs.committed.push(committed);
    }

    /// The id of this replica's own proposal, if the committed entry is one. A proposal that another leader's entry
    /// has replaced is reported as dropped.
    fn decide_proposal(&mut self, committed: &Entry) -> Option<u64> {
        let proposal = self.undecided.remove(&committed.index)?;
        if proposal.term != committed.term {
            self.outputs.dropped.push(proposal.id);
            return None;
        }
        Some(proposal.id)
    }

    /// The write for a `Ready`, if any. A change of only the commit index waits for the next write or a timeout.
    fn write_for(
        &mut self,
        ready: &Ready,
        entries: Vec<LogEntry>,
        snapshot: Option<SnapshotMetadata>,
    ) -> Option<Write> {
        let hard_state = convert::hard_state_from_raft(&self.node.raft.hard_state());
        let is_changed = hard_state != self.written;
        if !is_changed {
            self.unwritten_since = None;
        } else if self.unwritten_since.is_none() {
            self.unwritten_since = Some(self.ticks);
        }

        let is_overdue = self
            .unwritten_since
            .is_some_and(|since| self.ticks - since >= LAZY_COMMIT_TICKS);
        if !ready.must_sync() && !is_overdue {
            return None;
        }

        self.unwritten_since = None;
        self.written = hard_state;
        Some(Write {
            number: ready.number(),
            hard_state: if is_changed { Some(hard_state) } else { None },
            entries,
            snapshot,
            must_sync: ready.must_sync(),
        })
    }

    /// Tells raft-rs what is persisted, then sends the held messages. In this order, no reply can elect a leader that
    /// still has unpersisted entries.
    pub(super) fn release_persisted(&mut self) {
        let Some(released) = self.held.release() else {
            return;
        };

        self.node.on_persist_ready(released.last_number);
        let is_install_persisted = self
            .installing
            .is_some_and(|write_number| write_number <= released.last_number);
        if is_install_persisted {
            self.installing = None;
        }

        self.send(released.messages);
    }

    /// Adds messages of raft-rs to the outputs, each with the term that its receiver is known to have persisted.
    fn send(&mut self, raft_messages: Vec<Message>) {
        for raft_message in raft_messages {
            let tells_commit = matches!(
                raft_message.get_msg_type(),
                MessageType::MsgAppend | MessageType::MsgHeartbeat
            );
            if tells_commit {
                self.told_commit
                    .insert(raft_message.to, raft_message.commit);
            }

            let answers_heartbeat =
                raft_message.get_msg_type() == MessageType::MsgHeartbeatResponse;
            let mut message = convert::message_from_raft(raft_message);
            message.receiver_term = self.known_terms.get(&message.to).copied().unwrap_or(0);
            message.disk = answers_heartbeat.then(|| self.disk.report());

            if message.snapshot.is_some() {
                self.outputs.send_snapshot.push(message);
            } else {
                batch::push(&mut self.outputs.messages, message, MESSAGE_BYTES);
            }
        }
    }
}
