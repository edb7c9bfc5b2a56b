//! Converts between the messages of raft-rs and ours, field by field.

use bytes::Bytes;
use proto::internal::{
    Configuration, HardState, LogEntry, MemberChange, MembersChange, PeerMessage, SnapshotMetadata,
};
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState, Entry,
    EntryType, HardState as RaftHardState, Message, MessageType, Snapshot,
    SnapshotMetadata as RaftSnapshotMetadata,
};

use super::validate::MessageKind;
use crate::Proposal;

/// The kind of an entry that holds a proposal or nothing, as raft-rs numbers it.
pub(crate) const NORMAL_ENTRY: u32 = 0;
/// The kind of an entry that changes the members, as raft-rs numbers it.
pub(crate) const MEMBERS_ENTRY: u32 = 2;
/// Kinds of membership changes, as raft-rs numbers them.
pub(crate) const ADD_VOTER: u32 = 0;
pub(crate) const REMOVE_MEMBER: u32 = 1;
pub(super) const ADD_LEARNER: u32 = 2;
/// The transition for a change of one member, which needs no joint consensus.
pub(super) const SINGLE: u32 = 0;
/// The transition for joint consensus: both the old and the new majority are needed until another entry ends it.
pub(super) const JOINT: u32 = 2;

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

    let entries: Vec<Entry> = message.entries.into_iter().map(entry_to_raft).collect();
    converted.set_entries(entries.into());
    if let Some(metadata) = &message.snapshot {
        converted.set_snapshot(snapshot_to_raft(metadata));
    }
    converted
}

pub(super) fn message_from_raft(mut message: Message) -> PeerMessage {
    let kind = message.get_msg_type();
    let snapshot = if kind == MessageType::MsgSnapshot {
        snapshot_from_raft(message.get_snapshot())
    } else {
        None
    };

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
        disk: None,
    }
}

pub(super) fn entry_to_raft(entry: LogEntry) -> Entry {
    let entry_type = if entry.kind == MEMBERS_ENTRY {
        EntryType::EntryConfChangeV2
    } else {
        EntryType::EntryNormal
    };

    let mut converted = Entry {
        term: entry.term,
        index: entry.index,
        data: entry.data,
        context: entry.context,
        ..Entry::default()
    };
    converted.set_entry_type(entry_type);
    converted
}

/// The entry for a proposal; raft-rs gives it its index and term.
pub(super) fn proposal_to_raft(proposal: &Proposal) -> Entry {
    Entry {
        data: proposal.data.clone(),
        ..Entry::default()
    }
}

/// Converts a membership change; `None` if its transition or a kind is unknown.
pub(super) fn change_to_raft(change: &MembersChange) -> Option<ConfChangeV2> {
    let transition = match change.transition {
        SINGLE => ConfChangeTransition::Auto,
        JOINT => ConfChangeTransition::Explicit,
        _ => return None,
    };

    let mut converted = ConfChangeV2::default();
    converted.set_transition(transition);
    for member_change in &change.changes {
        converted
            .mut_changes()
            .push(member_change_to_raft(member_change)?);
    }
    Some(converted)
}

fn member_change_to_raft(change: &MemberChange) -> Option<ConfChangeSingle> {
    let change_type = match change.kind {
        ADD_VOTER => ConfChangeType::AddNode,
        REMOVE_MEMBER => ConfChangeType::RemoveNode,
        ADD_LEARNER => ConfChangeType::AddLearnerNode,
        _ => return None,
    };

    let mut converted = ConfChangeSingle {
        node_id: change.member,
        ..ConfChangeSingle::default()
    };
    converted.set_change_type(change_type);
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

/// Converts a configuration back, with its ids sorted. `members` and `removed` are empty: raft-rs doesn't know them.
pub(super) fn configuration_from_raft(state: &ConfState) -> Configuration {
    Configuration {
        voters: sorted(&state.voters),
        learners: sorted(&state.learners),
        voters_outgoing: sorted(&state.voters_outgoing),
        learners_next: sorted(&state.learners_next),
        auto_leave: state.auto_leave,
        ..Configuration::default()
    }
}

fn sorted(ids: &[u64]) -> Vec<u64> {
    let mut ids = ids.to_vec();
    ids.sort_unstable();
    ids
}

/// Converts a snapshot's metadata. In place of the content, `data` holds the file's size and checksum, then the full
/// configuration, of which raft-rs knows only the ids.
pub(super) fn snapshot_to_raft(metadata: &SnapshotMetadata) -> Snapshot {
    let configuration = metadata.configuration.clone().unwrap_or_default();
    let mut raft_metadata = RaftSnapshotMetadata {
        index: metadata.index,
        term: metadata.term,
        ..Default::default()
    };
    raft_metadata.set_conf_state(configuration_to_raft(&configuration));

    let mut data = metadata.size.to_le_bytes().to_vec();
    data.extend_from_slice(&metadata.checksum.to_le_bytes());
    data.extend(configuration.encode_to_vec());

    let mut snapshot = Snapshot {
        data: Bytes::from(data),
        ..Snapshot::default()
    };
    snapshot.set_metadata(raft_metadata);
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
