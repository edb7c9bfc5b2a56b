//! Turns each `Ready` of raft-rs into outputs: messages, a write for the log, and committed entries.

use bytes::Bytes;
use proto::internal::{LogEntry, SnapshotMetadata};
use raft::{
    Ready,
    eraftpb::{Entry, EntryType, Message, MessageType},
};

use super::{MESSAGE_BYTES, Replica, batch, convert};
use crate::{Committed, Write};

/// Ticks that a changed commit index waits for another write before it is written on its own.
const LAZY_COMMIT_TICKS: u64 = 10;

impl Replica {
    pub(super) fn take_ready(&mut self, mut ready: Ready) {
        let number = ready.number();
        let messages = ready.take_messages();
        self.send(messages);
        let snapshot = convert::snapshot_from_raft(ready.snapshot());
        if let Some(metadata) = &snapshot {
            self.node.mut_store().install(metadata.clone());
            self.set_members(metadata.configuration.clone().unwrap_or_default());
            self.undecided = self.undecided.split_off(&(metadata.index + 1));
            self.installing = Some(number);
            self.applied_goal = self.applied_goal.max(metadata.index);
            self.outputs.install = Some(metadata.clone());
        }
        let entries: Vec<LogEntry> = ready
            .entries()
            .iter()
            .map(convert::entry_from_raft)
            .collect();
        let new_entries = ready.take_entries();
        self.node.mut_store().append(new_entries);
        self.take_committed(ready.take_committed_entries());
        for state in ready.take_read_states() {
            self.release_reads(&state.request_ctx, state.index);
        }
        let write = self.write(&ready, entries, snapshot);
        let messages = ready.take_persisted_messages();
        self.held.push(
            number,
            write.as_ref().map(|write| write.must_sync),
            messages,
        );
        self.outputs.write = write;
        self.node.advance_append_async(ready);
        let released = self.held.released();
        self.release(released);
    }

    fn take_committed(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            let mut proposal = None;
            if let Some((term, id)) = self.undecided.remove(&entry.index) {
                if term == entry.term {
                    proposal = Some(id);
                } else {
                    self.outputs.dropped.push(id);
                }
            }
            let changes = entry.get_entry_type() == EntryType::EntryConfChangeV2;
            let Entry {
                index, term, data, ..
            } = entry;
            let members = if changes {
                self.apply_change(&data)
            } else {
                None
            };
            let data = if changes { Bytes::new() } else { data };
            self.outputs.committed.push(Committed {
                index,
                term,
                data,
                members,
                proposal,
            });
        }
    }

    /// The write for a `Ready`, if any. A change of only the commit index waits for the next write or a timeout.
    fn write(
        &mut self,
        ready: &Ready,
        entries: Vec<LogEntry>,
        snapshot: Option<SnapshotMetadata>,
    ) -> Option<Write> {
        let hard_state = convert::hard_state_from_raft(&self.node.raft.hard_state());
        let changed = hard_state != self.written;
        let since = *self.unwritten_since.get_or_insert(self.ticks);
        if !changed {
            self.unwritten_since = None;
        }
        let due = changed && self.ticks - since >= LAZY_COMMIT_TICKS;
        if !ready.must_sync() && !due {
            return None;
        }
        self.unwritten_since = None;
        self.written = hard_state;
        let hard_state = changed.then_some(hard_state);
        Some(Write {
            number: ready.number(),
            hard_state,
            entries,
            snapshot,
            must_sync: ready.must_sync(),
        })
    }

    /// Tells raft-rs what is persisted, then sends the held messages. In this order, no reply can elect a leader that
    /// still has unpersisted entries.
    pub(super) fn release(&mut self, released: Option<(u64, Vec<Message>)>) {
        let Some((number, messages)) = released else {
            return;
        };
        self.node.on_persist_ready(number);
        if self
            .installing
            .is_some_and(|installing| installing <= number)
        {
            self.installing = None;
        }
        self.send(messages);
    }

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            if matches!(
                message.get_msg_type(),
                MessageType::MsgAppend | MessageType::MsgHeartbeat
            ) {
                self.told_commit.insert(message.to, message.commit);
            }
            let mut message = convert::message_from_raft(message);
            message.receiver_term = self.known_terms.get(&message.to).copied().unwrap_or(0);
            if message.snapshot.is_some() {
                self.outputs.send_snapshot.push(message);
            } else {
                batch::push(&mut self.outputs.messages, message, MESSAGE_BYTES);
            }
        }
    }
}
