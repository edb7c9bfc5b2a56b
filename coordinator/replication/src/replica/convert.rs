//! Converts between the messages of raft-rs and ours, field by field.

use bytes::Bytes;
use proto::internal::{
    Configuration, HardState, LogEntry, MembersChange, PeerMessage, SnapshotMetadata,
};
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState, Entry,
    EntryType, HardState as RaftHardState, Message, MessageType, Snapshot,
    SnapshotMetadata as RaftSnapshotMetadata,
};

use super::validate::MessageKind;

/// Kind of an entry that changes the members, as the library numbers them; all others are 0.
pub(crate) const MEMBERS_ENTRY: u32 = 2;
/// Kinds of membership changes, as raft-rs numbers them.
pub(crate) const ADD_VOTER: u32 = 0;
pub(crate) const REMOVE_MEMBER: u32 = 1;
pub(super) const ADD_LEARNER: u32 = 2;

/// Converts a validated message; `kind` is the result of the validation.
pub(super) fn message_to_raft(message: PeerMessage, kind: MessageKind) -> Message {
    let mut converted = Message {
        to: message.to,
        from: message.from,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        commit: message.commit,
        commit_term: message.commit_term,
        request_snapshot: message.request_snapshot,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context,
        priority: message.priority,
        ..Message::default()
    };
    converted.set_msg_type(kind.message_type());
    converted.set_entries(
        message
            .entries
            .into_iter()
            .map(entry_to_raft)
            .collect::<Vec<_>>()
            .into(),
    );
    if let Some(metadata) = &message.snapshot {
        converted.set_snapshot(snapshot_to_raft(metadata));
    }
    converted
}

pub(super) fn message_from_raft(mut message: Message) -> PeerMessage {
    let kind = message.get_msg_type();
    let snapshot = (kind == MessageType::MsgSnapshot)
        .then(|| snapshot_from_raft(message.get_snapshot()))
        .flatten();
    PeerMessage {
        kind: kind as u32,
        to: message.to,
        from: message.from,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        entries: message.take_entries().iter().map(entry_from_raft).collect(),
        commit: message.commit,
        commit_term: message.commit_term,
        snapshot,
        request_snapshot: message.request_snapshot,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context,
        priority: message.priority,
        receiver_term: 0,
    }
}

pub(super) fn entry_to_raft(entry: LogEntry) -> Entry {
    let mut converted = Entry {
        term: entry.term,
        index: entry.index,
        data: entry.data,
        context: entry.context,
        ..Entry::default()
    };
    converted.set_entry_type(if entry.kind == MEMBERS_ENTRY {
        EntryType::EntryConfChangeV2
    } else {
        EntryType::EntryNormal
    });
    converted
}

/// Converts a membership change; `None` if its transition or a kind is unknown.
pub(super) fn change_to_raft(change: &MembersChange) -> Option<ConfChangeV2> {
    let mut converted = ConfChangeV2::default();
    converted.set_transition(match change.transition {
        0 => ConfChangeTransition::Auto,
        2 => ConfChangeTransition::Explicit,
        _ => return None,
    });
    for change in &change.changes {
        let mut single = ConfChangeSingle {
            node_id: change.member,
            ..ConfChangeSingle::default()
        };
        single.set_change_type(match change.kind {
            ADD_VOTER => ConfChangeType::AddNode,
            REMOVE_MEMBER => ConfChangeType::RemoveNode,
            ADD_LEARNER => ConfChangeType::AddLearnerNode,
            _ => return None,
        });
        converted.mut_changes().push(single);
    }
    Some(converted)
}

pub(super) fn entry_from_raft(entry: &Entry) -> LogEntry {
    LogEntry {
        kind: entry.get_entry_type() as u32,
        term: entry.term,
        index: entry.index,
        data: entry.data.clone(),
        context: entry.context.clone(),
    }
}

pub(super) fn hard_state_to_raft(state: &HardState) -> RaftHardState {
    RaftHardState {
        term: state.term,
        vote: state.vote,
        commit: state.commit,
        ..RaftHardState::default()
    }
}

pub(super) fn hard_state_from_raft(state: &RaftHardState) -> HardState {
    HardState {
        term: state.term,
        vote: state.vote,
        commit: state.commit,
    }
}

pub(super) fn configuration_to_raft(configuration: &Configuration) -> ConfState {
    ConfState {
        voters: configuration.voters.clone(),
        learners: configuration.learners.clone(),
        voters_outgoing: configuration.voters_outgoing.clone(),
        learners_next: configuration.learners_next.clone(),
        auto_leave: configuration.auto_leave,
        ..ConfState::default()
    }
}

/// Converts a snapshot's metadata. In place of the content, `data` holds the file's size and checksum, then the full
/// configuration, of which raft-rs knows only the ids.
pub(super) fn snapshot_to_raft(metadata: &SnapshotMetadata) -> Snapshot {
    let mut converted = RaftSnapshotMetadata {
        index: metadata.index,
        term: metadata.term,
        ..Default::default()
    };
    converted.set_conf_state(configuration_to_raft(
        &metadata.configuration.clone().unwrap_or_default(),
    ));
    let mut file = metadata.size.to_le_bytes().to_vec();
    file.extend_from_slice(&metadata.checksum.to_le_bytes());
    file.extend(
        metadata
            .configuration
            .iter()
            .flat_map(Configuration::encode_to_vec),
    );
    let mut snapshot = Snapshot {
        data: Bytes::from(file),
        ..Snapshot::default()
    };
    snapshot.set_metadata(converted);
    snapshot
}

/// Converts a snapshot's metadata back; `None` for an empty snapshot.
pub(super) fn snapshot_from_raft(snapshot: &Snapshot) -> Option<SnapshotMetadata> {
    let metadata = snapshot.get_metadata();
    if metadata.index == 0 {
        return None;
    }
    let (size, rest) = snapshot.data.split_first_chunk::<8>()?;
    let (checksum, configuration) = rest.split_first_chunk::<4>()?;
    Some(SnapshotMetadata {
        index: metadata.index,
        term: metadata.term,
        configuration: Configuration::decode(configuration).ok(),
        size: u64::from_le_bytes(*size),
        checksum: u32::from_le_bytes(*checksum),
    })
}
