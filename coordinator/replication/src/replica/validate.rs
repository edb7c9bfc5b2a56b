//! Validates a peer's message before raft-rs sees it, because raft-rs panics on invalid input.

use std::collections::BTreeSet;

use proto::internal::{Configuration, LogEntry, MembersChange, PeerMessage, SnapshotMetadata};
use raft::{RawNode, StateRole, eraftpb::MessageType};

use super::{convert, storage::MemoryStorage};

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

/// The checks that need no Raft state. An unknown sender is accepted: it may have joined by entries that this member
/// lacks, and may need this member's vote to replicate them.
pub(super) fn check(
    message: &PeerMessage,
    id: u64,
    removed: &[u64],
) -> Result<MessageKind, PeerMessageError> {
    let kind =
        MessageKind::new(message.kind).ok_or(PeerMessageError::Kind { kind: message.kind })?;
    if message.to != id {
        return Err(PeerMessageError::Receiver { to: message.to });
    }
    if message.from == 0 || message.from == id || removed.contains(&message.from) {
        return Err(PeerMessageError::Sender { from: message.from });
    }
    // raft-rs treats a message of term 0 as a local one.
    if message.term == 0 || message.term > MAX_TERM_OR_INDEX {
        return Err(PeerMessageError::Field {
            field: "term",
            value: message.term,
        });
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
            return Err(PeerMessageError::Field { field, value });
        }
    }
    if message.request_snapshot != 0 {
        return Err(PeerMessageError::Field {
            field: "request_snapshot",
            value: message.request_snapshot,
        });
    }
    if message.context.len() > MAX_CONTEXT_BYTES {
        return Err(PeerMessageError::Field {
            field: "context",
            value: message.context.len() as u64,
        });
    }
    if message.snapshot.is_some() != (kind == MessageKind::Snapshot) {
        return Err(PeerMessageError::Field {
            field: "snapshot",
            value: u64::from(message.snapshot.is_some()),
        });
    }
    if !message.entries.is_empty() && kind != MessageKind::Append {
        return Err(PeerMessageError::Field {
            field: "entries",
            value: message.entries.len() as u64,
        });
    }
    if kind == MessageKind::Append {
        check_entries(message)?;
    }
    if let Some(metadata) = &message.snapshot {
        check_snapshot(metadata, message.term, id)?;
    }
    Ok(kind)
}

/// The checks against the replica's current state. `false` means that the message is stale and must be dropped.
pub(super) fn check_against(
    message: &PeerMessage,
    kind: MessageKind,
    node: &RawNode<MemoryStorage>,
    must_sync: bool,
    installing: bool,
) -> Result<bool, PeerMessageError> {
    let raft = &node.raft;
    let last = raft.raft_log.last_index();
    let untimely = PeerMessageError::Untimely { kind: message.kind };
    if message.receiver_term > raft.term {
        return Err(PeerMessageError::Forgotten {
            known: message.receiver_term,
            term: raft.term,
        });
    }
    match kind {
        MessageKind::Heartbeat if message.term >= raft.term && message.commit > last => {
            Err(PeerMessageError::Lost {
                index: message.commit,
                last,
            })
        }
        MessageKind::AppendResponse
            if message.term == raft.term && raft.state == StateRole::Leader =>
        {
            let matched = raft
                .prs()
                .get(message.from)
                .map_or(0, |progress| progress.matched);
            if !message.reject && message.index > last {
                return Err(PeerMessageError::Field {
                    field: "index",
                    value: message.index,
                });
            }
            // A rejection of an index that the follower has matched in this term is stale. Stepping it would move the
            // probe below the matched index (raft-rs issue 557).
            Ok(!(message.reject && (message.index <= matched || message.reject_hint < matched)))
        }
        // No peer can have answered a vote request that is still held back for a sync.
        MessageKind::RequestVoteResponse if raft.state == StateRole::Candidate && must_sync => {
            Err(untimely)
        }
        MessageKind::Snapshot | MessageKind::TimeoutNow if installing => Err(untimely),
        _ => Ok(true),
    }
}

/// Checks that raft-rs accepts the configuration, and that `id` is a member.
pub(super) fn check_configuration(
    configuration: &Configuration,
    id: u64,
) -> Result<(), PeerMessageError> {
    let refuse = |reason| Err(PeerMessageError::Snapshot { reason });
    let Configuration {
        voters,
        learners,
        voters_outgoing: outgoing,
        learners_next,
        auto_leave,
        ..
    } = configuration;
    let all = ids_of(configuration);
    let repeats = |ids: &[u64]| ids.iter().collect::<BTreeSet<_>>().len() < ids.len();
    let votes = |id: &u64| voters.contains(id) || outgoing.contains(id);
    if voters.is_empty()
        || all.contains(&0)
        || [voters, learners, outgoing, learners_next]
            .into_iter()
            .any(|ids| repeats(ids))
        || learners.iter().any(votes)
        || learners_next
            .iter()
            .any(|id| !outgoing.contains(id) || voters.contains(id))
        || *auto_leave
    {
        return refuse("its members can't be");
    }
    if !all.contains(&id) {
        return refuse("this member isn't in it");
    }
    Ok(())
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
fn is_entry(kind: u32, data: &[u8]) -> bool {
    kind == 0
        || (kind == convert::MEMBERS_ENTRY
            && MembersChange::decode(data)
                .is_ok_and(|change| convert::change_to_raft(&change).is_some()))
}

fn check_entries(message: &PeerMessage) -> Result<(), PeerMessageError> {
    // raft-rs reports term 0 for any index beyond its log, so a `log_term` of 0 would match there.
    if (message.index == 0) != (message.log_term == 0) || message.log_term > message.term {
        return Err(PeerMessageError::Field {
            field: "log_term",
            value: message.log_term,
        });
    }
    let mut before = (message.index, message.log_term);
    for LogEntry {
        kind,
        term,
        index,
        data,
        ..
    } in &message.entries
    {
        if !is_entry(*kind, data)
            || *index != before.0 + 1
            || *term == 0
            || *term < before.1
            || *term > message.term
        {
            return Err(PeerMessageError::Entries { index: *index });
        }
        before = (*index, *term);
    }
    Ok(())
}

fn check_snapshot(metadata: &SnapshotMetadata, term: u64, id: u64) -> Result<(), PeerMessageError> {
    if metadata.index == 0
        || metadata.index > MAX_TERM_OR_INDEX
        || metadata.term == 0
        || metadata.term > term
    {
        return Err(PeerMessageError::Snapshot {
            reason: "its index or term can't be",
        });
    }
    match &metadata.configuration {
        Some(configuration) => check_configuration(configuration, id),
        None => Err(PeerMessageError::Snapshot {
            reason: "its members are missing",
        }),
    }
}
