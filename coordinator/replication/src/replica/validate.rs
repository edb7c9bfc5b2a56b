//! Validates a peer's message before raft-rs sees it, because raft-rs panics on invalid input.

use std::collections::BTreeSet;

use proto::internal::{Configuration, LogEntry, MembersChange, PeerMessage, SnapshotMetadata};
use raft::{RawNode, StateRole, eraftpb::MessageType};

use super::{convert, storage::MemoryStorage};
use crate::position::LogPosition;

/// The bound on terms and indexes: above any real value, and low enough that additions in raft-rs can't overflow.
const MAX_TERM_OR_INDEX: u64 = 1 << 62;
const MAX_CONTEXT_BYTES: usize = 64;

/// The reason why a peer's message was refused. It changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerMessageError {
    /// A kind that no peer of this release sends, or that only a member may say to itself.
    #[error("a message of kind {kind} isn't taken from a peer")]
    Kind {
        /// The number of the message's kind.
        kind: u32,
    },
    /// The message is addressed to another member.
    #[error("the message is for member {to}")]
    Receiver {
        /// The addressee's id.
        to: u64,
    },
    /// The sender was removed from the group, or its id is 0 or the receiver's own.
    #[error("member {from} was removed from this group")]
    Sender {
        /// The sender's id.
        from: u64,
    },
    /// A field has an invalid value.
    #[error("field {field} of a message can't be {value}")]
    Field {
        /// The field's name.
        field: &'static str,
        /// The field's value, or its length.
        value: u64,
    },
    /// The entries are malformed, not consecutive, or have impossible terms.
    #[error("the entries of a message aren't a piece of a log at index {index}")]
    Entries {
        /// The index of the first invalid entry.
        index: u64,
    },
    /// Metadata of a snapshot that can't be installed.
    #[error("a snapshot can't be installed: {reason}")]
    Snapshot {
        /// The problem with the metadata.
        reason: &'static str,
    },
    /// The leader counts on an entry that this member acknowledged and doesn't have: its disk lost it. A human must
    /// look.
    #[error(
        "the leader counts on entry {index} but the log ends at {last}: this disk lost what it acknowledged"
    )]
    Lost {
        /// The commit index that the leader sent.
        index: u64,
        /// The last index in this member's log.
        last: u64,
    },
    /// A peer has seen this member in a later term than its disk holds: the disk is an old copy. A human must look.
    #[error(
        "a peer knows this member from term {known}, but it is at term {term}: this disk is an old copy"
    )]
    Forgotten {
        /// The term that the peer has seen.
        known: u64,
        /// The term on this disk.
        term: u64,
    },
    /// The message can't be handled while a write is pending; the peer will send it again.
    #[error("a message of kind {kind} can't be taken while a write is on its way to the disk")]
    Untimely {
        /// The number of the message's kind.
        kind: u32,
    },
}

impl PeerMessageError {
    /// Whether this member's disk has lost acknowledged data. Such a disk must never be used for this member again.
    pub fn is_loss(&self) -> bool {
        matches!(
            self,
            PeerMessageError::Lost { .. } | PeerMessageError::Forgotten { .. }
        )
    }
}

/// The kinds of message that peers send; the numbers are raft-rs's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MessageKind {
    Append,
    AppendResponse,
    RequestVote,
    RequestVoteResponse,
    Snapshot,
    Heartbeat,
    HeartbeatResponse,
    TimeoutNow,
    /// A follower's request for a read index; handled in `on_read_asked`, not by raft-rs.
    ReadAsked,
    /// The leader's answer with a read index; handled in `on_read_answered`, not by raft-rs.
    ReadAnswered,
    RequestPreVote,
    RequestPreVoteResponse,
}

impl MessageKind {
    fn new(number: u32) -> Option<MessageKind> {
        Some(match number {
            3 => MessageKind::Append,
            4 => MessageKind::AppendResponse,
            5 => MessageKind::RequestVote,
            6 => MessageKind::RequestVoteResponse,
            7 => MessageKind::Snapshot,
            8 => MessageKind::Heartbeat,
            9 => MessageKind::HeartbeatResponse,
            14 => MessageKind::TimeoutNow,
            15 => MessageKind::ReadAsked,
            16 => MessageKind::ReadAnswered,
            17 => MessageKind::RequestPreVote,
            18 => MessageKind::RequestPreVoteResponse,
            // Proposals are not forwarded: their sender couldn't be told what became of them.
            _ => return None,
        })
    }

    /// Whether a message of this kind counts as proof that its sender has persisted its term. A pre-vote, for example,
    /// names a term that may never begin.
    pub(super) fn has_durable_term(self) -> bool {
        match self {
            MessageKind::Append
            | MessageKind::AppendResponse
            | MessageKind::RequestVote
            | MessageKind::RequestVoteResponse
            | MessageKind::Snapshot
            | MessageKind::Heartbeat
            | MessageKind::HeartbeatResponse => true,
            MessageKind::TimeoutNow
            | MessageKind::ReadAsked
            | MessageKind::ReadAnswered
            | MessageKind::RequestPreVote
            | MessageKind::RequestPreVoteResponse => false,
        }
    }

    pub(super) fn number(self) -> u32 {
        self.message_type() as u32
    }

    pub(super) fn message_type(self) -> MessageType {
        match self {
            MessageKind::Append => MessageType::MsgAppend,
            MessageKind::AppendResponse => MessageType::MsgAppendResponse,
            MessageKind::RequestVote => MessageType::MsgRequestVote,
            MessageKind::RequestVoteResponse => MessageType::MsgRequestVoteResponse,
            MessageKind::Snapshot => MessageType::MsgSnapshot,
            MessageKind::Heartbeat => MessageType::MsgHeartbeat,
            MessageKind::HeartbeatResponse => MessageType::MsgHeartbeatResponse,
            MessageKind::TimeoutNow => MessageType::MsgTimeoutNow,
            MessageKind::ReadAsked => MessageType::MsgReadIndex,
            MessageKind::ReadAnswered => MessageType::MsgReadIndexResp,
            MessageKind::RequestPreVote => MessageType::MsgRequestPreVote,
            MessageKind::RequestPreVoteResponse => MessageType::MsgRequestPreVoteResponse,
        }
    }
}

/// The writes of a replica that are still on their way to the disk.
#[derive(Clone, Copy)]
pub(super) struct PendingWrites {
    /// Whether one of them must be synced.
    pub must_sync: bool,
    /// Whether one of them makes a received snapshot part of the log.
    pub installs_snapshot: bool,
}

/// Whether a valid message still applies.
pub(super) enum Freshness {
    Current,
    /// Later messages have overtaken it, so it must be dropped.
    Stale,
}

/// The checks that need no Raft state. An unknown sender is accepted: it may have joined by entries that this member
/// lacks, and may need this member's vote to replicate them.
pub(super) fn check(
    message: &PeerMessage,
    own_id: u64,
    removed: &[u64],
) -> Result<MessageKind, PeerMessageError> {
    let Some(kind) = MessageKind::new(message.kind) else {
        return Err(PeerMessageError::Kind { kind: message.kind });
    };
    if message.to != own_id {
        return Err(PeerMessageError::Receiver { to: message.to });
    }
    if message.from == 0 || message.from == own_id || removed.contains(&message.from) {
        return Err(PeerMessageError::Sender { from: message.from });
    }

    check_bounds(message)?;

    let has_snapshot = message.snapshot.is_some();
    let needs_snapshot = kind == MessageKind::Snapshot;
    if has_snapshot != needs_snapshot {
        return Err(invalid_field("snapshot", u64::from(has_snapshot)));
    }

    if kind == MessageKind::Append {
        check_entries(message)?;
    } else if !message.entries.is_empty() {
        return Err(invalid_field("entries", message.entries.len() as u64));
    }

    if let Some(metadata) = &message.snapshot {
        check_snapshot(metadata, message.term, own_id)?;
    }
    Ok(kind)
}

/// Checks the bounds that hold for messages of every kind.
fn check_bounds(message: &PeerMessage) -> Result<(), PeerMessageError> {
    // raft-rs treats a message of term 0 as a local one.
    if message.term == 0 || message.term > MAX_TERM_OR_INDEX {
        return Err(invalid_field("term", message.term));
    }

    let numbers = [
        ("log_term", message.log_term),
        ("index", message.index),
        ("commit", message.commit),
        ("commit_term", message.commit_term),
        ("reject_hint", message.reject_hint),
        ("receiver_term", message.receiver_term),
    ];
    for (field, value) in numbers {
        if value > MAX_TERM_OR_INDEX {
            return Err(invalid_field(field, value));
        }
    }

    if message.request_snapshot != 0 {
        return Err(invalid_field("request_snapshot", message.request_snapshot));
    }
    if message.context.len() > MAX_CONTEXT_BYTES {
        return Err(invalid_field("context", message.context.len() as u64));
    }
    Ok(())
}

/// The checks against the replica's current state.
pub(super) fn check_against(
    message: &PeerMessage,
    kind: MessageKind,
    node: &RawNode<MemoryStorage>,
    pending: PendingWrites,
) -> Result<Freshness, PeerMessageError> {
    let raft = &node.raft;
    if message.receiver_term > raft.term {
        return Err(PeerMessageError::Forgotten {
            known: message.receiver_term,
            term: raft.term,
        });
    }

    // A heartbeat's commit index never exceeds what its receiver has acknowledged.
    let last_index = raft.raft_log.last_index();
    let is_leaders_heartbeat = kind == MessageKind::Heartbeat && message.term >= raft.term;
    if is_leaders_heartbeat && message.commit > last_index {
        return Err(PeerMessageError::Lost {
            index: message.commit,
            last: last_index,
        });
    }

    if is_untimely(kind, raft.state, pending) {
        return Err(PeerMessageError::Untimely { kind: message.kind });
    }

    let leads_in_its_term = raft.state == StateRole::Leader && message.term == raft.term;
    if kind == MessageKind::AppendResponse && leads_in_its_term {
        return check_append_response(message, node);
    }
    Ok(Freshness::Current)
}

/// Whether a message of this kind can't be taken before the pending writes are on the disk.
fn is_untimely(kind: MessageKind, role: StateRole, pending: PendingWrites) -> bool {
    match kind {
        // No peer can have answered a vote request that is still held back for a sync.
        MessageKind::RequestVoteResponse => role == StateRole::Candidate && pending.must_sync,
        MessageKind::Snapshot | MessageKind::TimeoutNow => pending.installs_snapshot,
        _ => false,
    }
}

/// Checks a follower's answer to an append that this leader sent in its current term.
fn check_append_response(
    response: &PeerMessage,
    node: &RawNode<MemoryStorage>,
) -> Result<Freshness, PeerMessageError> {
    let raft = &node.raft;
    if !response.reject {
        if response.index > raft.raft_log.last_index() {
            return Err(invalid_field("index", response.index));
        }
        return Ok(Freshness::Current);
    }

    // A rejection of an index that the follower has matched in this term is stale. Stepping it would move the
    // probe below the matched index (raft-rs issue 557).
    let progress = raft.prs().get(response.from);
    let matched_index = progress.map_or(0, |progress| progress.matched);
    if response.index <= matched_index || response.reject_hint < matched_index {
        return Ok(Freshness::Stale);
    }
    Ok(Freshness::Current)
}

/// Checks that raft-rs accepts the configuration, and that `id` is a member.
pub(super) fn check_configuration(
    configuration: &Configuration,
    id: u64,
) -> Result<(), PeerMessageError> {
    let ids = ids_of(configuration);
    if ids.contains(&0) || !is_well_formed(configuration) {
        return Err(invalid_snapshot("its members can't be"));
    }
    if !ids.contains(&id) {
        return Err(invalid_snapshot("this member isn't in it"));
    }
    Ok(())
}

/// Whether the lists of voters and learners fit together.
fn is_well_formed(configuration: &Configuration) -> bool {
    let Configuration {
        voters,
        learners,
        voters_outgoing,
        learners_next,
        auto_leave,
        ..
    } = configuration;

    // A joint configuration is always ended by an entry that the leader proposes, never automatically.
    if voters.is_empty() || *auto_leave {
        return false;
    }

    for ids in [voters, learners, voters_outgoing, learners_next] {
        let distinct: BTreeSet<&u64> = ids.iter().collect();
        if distinct.len() < ids.len() {
            return false;
        }
    }

    let has_voting_learner = learners
        .iter()
        .any(|id| voters.contains(id) || voters_outgoing.contains(id));
    if has_voting_learner {
        return false;
    }

    // Only a voter that loses its vote waits to become a learner.
    learners_next
        .iter()
        .all(|id| voters_outgoing.contains(id) && !voters.contains(id))
}

/// The ids of all voters and learners.
pub(super) fn ids_of(configuration: &Configuration) -> BTreeSet<u64> {
    let Configuration {
        voters,
        learners,
        voters_outgoing,
        learners_next,
        ..
    } = configuration;
    [voters, learners, voters_outgoing, learners_next]
        .into_iter()
        .flatten()
        .copied()
        .collect()
}

/// The ids of all voters and learners in a snapshot.
pub(super) fn members_of(metadata: &SnapshotMetadata) -> BTreeSet<u64> {
    metadata
        .configuration
        .as_ref()
        .map(ids_of)
        .unwrap_or_default()
}

/// Whether an entry has a known kind and, if it changes the members, can be decoded.
fn is_readable(entry: &LogEntry) -> bool {
    match entry.kind {
        convert::NORMAL_ENTRY => true,
        convert::MEMBERS_ENTRY => {
            let Ok(change) = MembersChange::decode(&*entry.data) else {
                return false;
            };
            convert::change_to_raft(&change).is_some()
        }
        _ => false,
    }
}

/// Checks that an append's entries continue the log from the position that it names, with no term above its own.
fn check_entries(append: &PeerMessage) -> Result<(), PeerMessageError> {
    let mut previous = LogPosition::before_append(append);

    // Only index 0 has term 0. raft-rs reports term 0 for any index beyond its log, so that term would match there.
    let term_fits_index = (previous.index == 0) == (previous.term == 0);
    if !term_fits_index || previous.term > append.term {
        return Err(invalid_field("log_term", previous.term));
    }

    for entry in &append.entries {
        let is_next = entry.index == previous.index + 1;
        let has_valid_term = entry.term != 0 && (previous.term..=append.term).contains(&entry.term);
        if !is_readable(entry) || !is_next || !has_valid_term {
            return Err(PeerMessageError::Entries { index: entry.index });
        }
        previous = LogPosition::of_entry(entry);
    }
    Ok(())
}

fn check_snapshot(
    metadata: &SnapshotMetadata,
    message_term: u64,
    own_id: u64,
) -> Result<(), PeerMessageError> {
    let has_valid_index = (1..=MAX_TERM_OR_INDEX).contains(&metadata.index);
    let has_valid_term = (1..=message_term).contains(&metadata.term);
    if !has_valid_index || !has_valid_term {
        return Err(invalid_snapshot("its index or term can't be"));
    }

    let Some(configuration) = &metadata.configuration else {
        return Err(invalid_snapshot("its members are missing"));
    };
    check_configuration(configuration, own_id)
}

fn invalid_field(field: &'static str, value: u64) -> PeerMessageError {
    PeerMessageError::Field { field, value }
}

fn invalid_snapshot(reason: &'static str) -> PeerMessageError {
    PeerMessageError::Snapshot { reason }
}
