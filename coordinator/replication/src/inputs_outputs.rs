//! The inputs and outputs of a replica.

use bytes::Bytes;
use proto::internal::{Configuration, HardState, LogEntry, PeerMessage, SnapshotMetadata};

use crate::{DiskEvent, DiskState};

/// An input to a replica.
#[derive(Clone, Debug, PartialEq)]
pub enum Input {
    /// 50 ms went by. Ticks missed while the thread was stalled are not made up for.
    Tick,
    /// A message from a peer. The caller has checked that the sender's certificate belongs to `from` and that the
    /// cluster is the same; a snapshot's file is already stored, whole and synced.
    Message(PeerMessage),
    /// A proposal to replicate. Only a leader accepts it.
    Propose(Proposal),
    /// A request for the index from which a linearizable read may be answered here. A follower asks the leader that it
    /// knows. Answered by [`Outputs::reads`] or [`Outputs::lost_reads`].
    Read {
        /// The caller's number for the read, unique among pending reads.
        context: u64,
    },
    /// The write of this number, and all before it, are durable.
    Persisted {
        /// [`Write::number`].
        number: u64,
    },
    /// An observation of this member's disk.
    Disk(DiskEvent),
    /// The state machine has applied all entries up to here.
    Applied {
        /// The index of the last applied entry.
        index: u64,
    },
    /// A snapshot that this member made of its own state is durable: the log may be compacted.
    SnapshotStored {
        /// The metadata that the snapshot store returned.
        metadata: SnapshotMetadata,
    },
    /// The state machine was replaced by the snapshot that [`Outputs::install`] named.
    Installed {
        /// The metadata of the installed snapshot.
        metadata: SnapshotMetadata,
    },
    /// The result of sending a snapshot. It must be reported on every path, timeouts included: until then the follower
    /// gets no entries.
    SnapshotReport {
        /// The follower.
        to: u64,
        /// Whether the follower has stored the whole snapshot.
        delivered: bool,
    },
    /// Messages to this member were lost: its stream broke, or its queue is full.
    Unreachable {
        /// The member.
        to: u64,
    },
    /// Hand leadership over; to the fittest follower when none is named. Ignored unless leading; given up
    /// after one election timeout, and until then proposals are dropped.
    TransferLeader {
        /// The member that shall lead.
        to: Option<u64>,
    },
}

/// Bytes to replicate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The caller's number for the proposal, unique among pending proposals.
    pub id: u64,
    /// The bytes to replicate; not empty, at most 1 MiB.
    pub data: Bytes,
}

/// The work for the replica's driver, in the order of the fields.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outputs {
    /// The new role, if the leader or the term changed. All proposals and reads that waited in the earlier term have an
    /// unknown outcome.
    pub role: Option<Role>,
    /// Messages to send now, in this order per receiver; all are safe to send.
    pub messages: Vec<PeerMessage>,
    /// Snapshots to send: stream the file that `snapshot` names, then the message; step [`Input::SnapshotReport`].
    pub send_snapshot: Vec<PeerMessage>,
    /// A write for the log, in order; then step [`Input::Persisted`] with its number.
    pub write: Option<Write>,
    /// A compaction for the log, to be done after the write.
    pub compact: Option<Compaction>,
    /// A snapshot of the leader's replaces the state: load it, then step [`Input::Installed`]. It comes before
    /// the committed entries behind it.
    pub install: Option<SnapshotMetadata>,
    /// Entries to apply, in order, without gap.
    pub committed: Vec<Committed>,
    /// Reads that may be answered once the state machine has applied up to their index.
    pub reads: Vec<ReadReady>,
    /// Reads that never get an answer: ask again, perhaps elsewhere.
    pub lost_reads: Vec<u64>,
    /// Proposals that will never commit: not leading, handing over, too much uncommitted, or replaced by another
    /// leader's entry.
    pub dropped: Vec<u64>,
    /// A follower needs a snapshot and there is none: make one soon.
    pub want_snapshot: bool,
}

/// Changes to the log that become durable together.
#[derive(Clone, Debug, PartialEq)]
pub struct Write {
    /// Identifies the write in [`Input::Persisted`]. Numbers increase, with gaps.
    pub number: u64,
    /// Term, vote and commit, when changed.
    pub hard_state: Option<HardState>,
    /// Entries to append. They replace all existing entries from their first index on.
    pub entries: Vec<LogEntry>,
    /// A snapshot that was received: everything in the log before it is void. Comes before `entries`.
    pub snapshot: Option<SnapshotMetadata>,
    /// Whether a sync has to come before `Persisted`. Several writes may share one sync.
    pub must_sync: bool,
}

/// A request to drop the log entries that a snapshot covers.
#[derive(Clone, Debug, PartialEq)]
pub struct Compaction {
    /// The durable snapshot that covers the dropped entries.
    pub snapshot: SnapshotMetadata,
    /// The last entry that is no longer needed; at most the snapshot's index.
    pub base_index: u64,
    /// The term of the entry at `base_index`.
    pub base_term: u64,
}

/// An entry that every replica applies at its index.
#[derive(Clone, Debug, PartialEq)]
pub struct Committed {
    /// The entry's index in the log.
    pub index: u64,
    /// The term of the leader that proposed it.
    pub term: u64,
    /// The proposal's bytes; empty for the first entry of a leader's term, and for a change of members.
    pub data: Bytes,
    /// The new configuration, if the entry changed it. Snapshots from this index on must carry it.
    pub members: Option<Box<Configuration>>,
    /// The id of the proposal, if it was this replica's own since it started.
    pub proposal: Option<u64>,
}

/// A read that may be answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadReady {
    /// The caller's number from [`Input::Read`].
    pub context: u64,
    /// The state must have been applied at least this far.
    pub index: u64,
}

/// A term and its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Role {
    /// The current term.
    pub term: u64,
    /// The leader's id, as far as known.
    pub leader: Option<u64>,
    /// Whether this replica leads. It has the right to decide anything only once it applied an entry of this term.
    pub leading: bool,
}

/// A replica's role in the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaftRole {
    /// Proposes and replicates.
    Leader,
    /// Follows, or looks for a leader.
    Follower,
    /// Asks for votes.
    Candidate,
    /// Follows without a vote.
    Learner,
}

/// A replica at one moment, for `cluster status` and metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// This member's id.
    pub id: u64,
    /// The current term.
    pub term: u64,
    /// This member's role.
    pub standing: RaftRole,
    /// The leader's id, as far as known.
    pub leader: Option<u64>,
    /// The highest index known to be committed.
    pub commit_index: u64,
    /// The last index that the state machine has applied.
    pub applied_index: u64,
    /// The last entry in the log.
    pub last_index: u64,
    /// The last entry that is on this disk.
    pub persisted_index: u64,
    /// The first entry still in the log.
    pub first_index: u64,
    /// Bytes of data of all entries in memory.
    pub log_bytes: u64,
    /// Bytes proposed and not yet committed.
    pub uncommitted_bytes: u64,
    /// The newest stored snapshot; 0 if none.
    pub snapshot_index: u64,
    /// Reads that wait for an answer.
    pub waiting_reads: usize,
    /// The condition of this member's disk.
    pub disk: DiskState,
    /// All other members, by id. A follower knows only whether it heard from them.
    pub followers: Vec<Follower>,
}

/// A replica's view of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    /// The member's id.
    pub id: u64,
    /// The last entry that the member is known to have on its disk; 0 unless this replica leads.
    pub matched_index: u64,
    /// Whether the member was heard within an election timeout.
    pub active: bool,
    /// The mode of replication to the member; `Probe` unless this replica leads.
    pub state: FollowerState,
}

/// The mode in which a leader replicates to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerState {
    /// The leader sends one message at a time, until it knows where the follower's log ends.
    Probe,
    /// The leader streams entries without waiting for each acknowledgement.
    Replicate,
    /// The follower is being sent a snapshot.
    Snapshot,
}
