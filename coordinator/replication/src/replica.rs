//! The replica: raft-rs behind `step` and `outputs`.

use std::{cmp::Reverse, collections::BTreeMap};

use proto::internal::{HardState, PeerMessage};
use raft::{
    Config, RawNode, ReadOnlyOption, SnapshotStatus, StateRole,
    eraftpb::{Entry, Message, MessageType},
};

use self::{
    handover::Handover,
    members::Members,
    reads::Reads,
    storage::MemoryStorage,
    timeout::ElectionTimeout,
    unpersisted::HeldMessages,
    validate::{Freshness, MessageKind, PendingWrites},
};
use crate::{
    DiskState, Input, Outputs, Proposal, Recovered, ReplicaError, Role, Settings, Trailing,
    disk_health::DiskHealth, error::contradiction,
};

mod batch;
mod compaction;
mod convert;
mod follower_reads;
mod handover;
mod logger;
mod members;
mod reads;
mod ready;
mod sick_follower;
mod status;
mod storage;
#[cfg(test)]
mod tests;
mod timeout;
mod unpersisted;
mod validate;

pub(crate) use self::convert::{ADD_VOTER, MEMBERS_ENTRY, NORMAL_ENTRY, REMOVE_MEMBER};
pub use self::{
    members::{JoinState, MembershipError},
    validate::PeerMessageError,
};

/// The heartbeat interval, in ticks; the heartbeat carries commit indexes and reads.
const HEARTBEAT_TICKS: usize = 2;
const MESSAGE_BYTES: u64 = 1 << 20;
const INFLIGHT_MESSAGES: usize = 256;
const UNCOMMITTED_BYTES: u64 = 64 << 20;
const MAX_COMMITTED_BYTES_PER_READY: u64 = 4 << 20;

/// One member of the group, as a pure step function: feed it with [`Replica::step`] whatever waits, then take
/// [`Replica::outputs`] until there are none. The same inputs give the same outputs, always.
pub struct Replica {
    node: RawNode<MemoryStorage>,
    id: u64,
    trailing: Trailing,
    members: Members,
    replace_after: u64,
    proposals: Vec<Proposal>,
    /// This replica's own proposals that are in the log and not yet decided, by index.
    undecided: BTreeMap<u64, UndecidedProposal>,
    reads: Reads,
    held: HeldMessages,
    disk: DiskHealth,
    handover: Handover,
    timeout: ElectionTimeout,
    /// The hard state last handed to the log, and the tick since which it is out of date.
    written: HardState,
    unwritten_since: Option<u64>,
    /// The last index that the state machine has applied.
    applied_index: u64,
    /// The applied index to report to raft-rs, once the entries up to it are persisted.
    applied_goal: u64,
    /// The number of the write that makes a received snapshot part of the log.
    installing: Option<u64>,
    ticks: u64,
    /// The tick at which each other member was last heard.
    last_heard: BTreeMap<u64, u64>,
    /// The highest term that each other member has on its disk, as far as this one heard.
    known_terms: BTreeMap<u64, u64>,
    /// On a leader: the commit index last sent to each follower.
    told_commit: BTreeMap<u64, u64>,
    role: Role,
    outputs: Outputs,
}

/// A proposal in the log. It succeeds if the entry that is committed at its index has this term.
struct UndecidedProposal {
    term: u64,
    id: u64,
}

/// A voter's fitness to take over leadership: first whether it is active, then its disk, then how much of the log it has.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SuccessorRank {
    is_active: bool,
    disk: Reverse<DiskState>,
    matched_index: u64,
}

impl Replica {
    /// A replica as it was when it stopped. The state machine has to be loaded from `recovered.snapshot` before
    /// the first step; committed entries behind that come out again.
    ///
    /// # Errors
    /// If what was recovered contradicts itself, or `settings.id` is no member.
    pub fn new(settings: Settings, recovered: Recovered) -> Result<Replica, ReplicaError> {
        check_recovered(&settings, &recovered)?;

        let applied_index = recovered.applied_index();
        let hard_state = recovered.hard_state;
        let members = Members::new(recovered.configuration.clone());
        let node = start_node(&settings, recovered)?;

        let election_ticks = settings.election.ticks();
        let mut replica = Replica {
            node,
            id: settings.id,
            trailing: settings.trailing,
            members,
            replace_after: settings.replace_after,
            proposals: Vec::new(),
            undecided: BTreeMap::new(),
            reads: Reads::new(settings.id, settings.boot, election_ticks as u64),
            held: HeldMessages::new(hard_state.term),
            disk: DiskHealth::default(),
            handover: Handover::default(),
            timeout: ElectionTimeout::new(settings.seed, election_ticks),
            written: hard_state,
            unwritten_since: None,
            applied_index,
            applied_goal: applied_index,
            installing: None,
            ticks: 0,
            last_heard: BTreeMap::new(),
            known_terms: BTreeMap::new(),
            told_commit: BTreeMap::new(),
            role: Role {
                term: hard_state.term,
                leader: None,
                leading: false,
            },
            outputs: Outputs::default(),
        };
        replica.timeout.override_raft(&mut replica.node);
        Ok(replica)
    }

    /// Takes one input. Cheap: proposals and reads are only collected, until [`Replica::outputs`].
    ///
    /// # Errors
    /// A message that no healthy peer sends is refused and changes nothing; all other inputs are taken.
    pub fn step(&mut self, input: Input) -> Result<(), PeerMessageError> {
        match input {
            Input::Tick => self.tick(),
            Input::Message(message) => self.receive(message)?,
            Input::Propose(proposal) => self.proposals.push(proposal),
            Input::Read { context } => self.reads.wait(context, self.ticks),
            Input::Persisted { number } => {
                let was_synced = self.held.mark_persisted(number);
                self.disk.log_written(was_synced);
                self.release_persisted();
            }
            Input::Disk(event) => self.disk.observe(event),
            Input::Applied { index } => self.note_applied(index),
            Input::SnapshotStored { metadata } => self.snapshot_stored(metadata),
            Input::Installed { metadata } => self.note_applied(metadata.index),
            Input::SnapshotReport { to, delivered } => {
                let status = if delivered {
                    SnapshotStatus::Finish
                } else {
                    SnapshotStatus::Failure
                };
                self.node.report_snapshot(to, status);
            }
            Input::Unreachable { to } => self.node.report_unreachable(to),
            Input::TransferLeader { to } => self.transfer_leadership(to),
        }

        self.after_raft_step();
        Ok(())
    }

    /// Whether [`Replica::step`] would take this message now; to be asked before a snapshot's file is received.
    ///
    /// # Errors
    /// The refusal that `step` would return.
    pub fn check(&self, message: &PeerMessage) -> Result<(), PeerMessageError> {
        self.examine(message).map(|_| ())
    }

    /// The outputs to carry out now; `None` when there is nothing more until the next step. All proposals that wait
    /// become one message, all reads one round.
    pub fn outputs(&mut self) -> Option<Outputs> {
        self.propose_waiting();
        self.start_read_round();
        self.after_raft_step();

        // A `Ready` may add nothing to the outputs, so they are taken until one does, or none is left.
        loop {
            self.note_role();

            let had_ready = self.node.has_ready();
            if had_ready {
                let ready = self.node.ready();
                self.take_ready(ready);
                self.after_raft_step();
            }
            self.outputs.want_snapshot |= self.node.store().take_snapshot_wanted();

            if self.outputs != Outputs::default() {
                return Some(std::mem::take(&mut self.outputs));
            }
            if !had_ready {
                return None;
            }
        }
    }

    fn leading(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// Whether this replica leads and has committed an entry of its term. Until then, its commit index and its members
    /// may be older than what an earlier leader acknowledged.
    fn is_established_leader(&self) -> bool {
        self.leading() && self.node.raft.commit_to_current_term()
    }

    /// The leader's id, as far as known.
    fn leader(&self) -> Option<u64> {
        match self.node.raft.leader_id {
            raft::INVALID_ID => None,
            id => Some(id),
        }
    }

    fn tick(&mut self) {
        self.ticks += 1;
        self.disk.tick(self.ticks, self.held.awaits_write());

        let expired_reads = self.reads.expire(self.ticks);
        self.outputs.lost_reads.extend(expired_reads);
        self.repeat_read_requests();

        // raft-rs must not campaign during an install: it would read unapplied entries that the snapshot replaced.
        if self.installing.is_none() {
            self.tick_raft();
        }

        self.tick_members();
        self.tick_handover();
    }

    fn receive(&mut self, message: PeerMessage) -> Result<(), PeerMessageError> {
        let Some(kind) = self.examine(&message)? else {
            return Ok(());
        };

        self.last_heard.insert(message.from, self.ticks);
        if kind.has_durable_term() {
            let known_term = self.known_terms.entry(message.from).or_default();
            *known_term = message.term.max(*known_term);
        }

        if kind == MessageKind::Heartbeat && self.absorb_heartbeat(&message) {
            return Ok(());
        }
        if kind == MessageKind::HeartbeatResponse {
            let report = message.disk.unwrap_or_default();
            self.handover.note_report(message.from, report);
        }

        match kind {
            MessageKind::ReadAsked => self.on_read_asked(message),
            MessageKind::ReadAnswered => self.on_read_answered(&message),
            _ => {
                // The errors of raft-rs for a valid message (a dropped proposal, an unknown peer) need no handling.
                let _ = self.node.step(convert::message_to_raft(message, kind));
            }
        }
        Ok(())
    }

    /// Validates a message and returns its kind; `None` if the message is stale.
    fn examine(&self, message: &PeerMessage) -> Result<Option<MessageKind>, PeerMessageError> {
        let kind = validate::check(message, self.id, &self.members.configuration.removed)?;

        let pending = PendingWrites {
            must_sync: self.held.must_sync(),
            installs_snapshot: self.installing.is_some(),
        };
        match validate::check_against(message, kind, &self.node, pending)? {
            Freshness::Current => Ok(Some(kind)),
            Freshness::Stale => Ok(None),
        }
    }

    /// Appends all waiting proposals to the log in one step, or reports them as dropped. Empty ones are always dropped.
    fn propose_waiting(&mut self) {
        let mut proposals = Vec::new();
        for proposal in std::mem::take(&mut self.proposals) {
            if proposal.data.is_empty() {
                self.outputs.dropped.push(proposal.id);
            } else {
                proposals.push(proposal);
            }
        }
        if proposals.is_empty() {
            return;
        }

        let entries = proposals.iter().map(convert::proposal_to_raft).collect();
        // A follower would forward the proposals, and could then not report their outcome.
        let is_appended = self.leading() && self.propose_entries(entries).is_ok();
        if !is_appended {
            let ids = proposals.iter().map(|proposal| proposal.id);
            self.outputs.dropped.extend(ids);
            return;
        }

        let term = self.node.raft.term;
        let last_index = self.node.raft.raft_log.last_index();
        let first_index = last_index + 1 - proposals.len() as u64;
        for (index, Proposal { id, .. }) in (first_index..).zip(proposals) {
            self.undecided.insert(index, UndecidedProposal { term, id });
        }
    }

    /// Asks raft-rs to append entries to the log; it takes all of them or none.
    fn propose_entries(&mut self, entries: Vec<Entry>) -> raft::Result<()> {
        let mut message = Message {
            from: self.id,
            ..Message::default()
        };
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(entries.into());
        self.node.raft.step(message)
    }

    /// Starts a round for the waiting reads, here or at the leader. Without a known leader the reads are lost.
    fn start_read_round(&mut self) {
        if !self.reads.any_waiting() {
            return;
        }
        if self.knows_another_leader() {
            self.ask_leader();
            return;
        }
        if !self.leading() {
            self.outputs.lost_reads.extend(self.reads.lose());
            return;
        }

        // raft-rs silently drops reads until it has committed an entry of its term, so until then they keep waiting.
        if self.node.raft.commit_to_current_term() {
            let context = self.reads.ask(self.ticks);
            self.node.read_index(context);
        }
    }

    /// Hands leadership to `requested` if that is another voter, and otherwise to the best successor.
    fn transfer_leadership(&mut self, requested: Option<u64>) {
        if !self.leading() {
            return;
        }

        let voters = &self.members.configuration.voters;
        let successor = match requested {
            Some(id) if id != self.id && voters.contains(&id) => Some(id),
            _ => self.best_successor(),
        };
        if let Some(successor) = successor {
            self.node.transfer_leader(successor);
        }
    }

    /// The other voter with the highest [`SuccessorRank`].
    fn best_successor(&self) -> Option<u64> {
        let voters = &self.members.configuration.voters;
        let other_voters = voters.iter().copied().filter(|id| *id != self.id);
        other_voters.max_by_key(|id| self.successor_rank(*id))
    }

    fn successor_rank(&self, id: u64) -> Option<SuccessorRank> {
        let progress = self.node.raft.prs().get(id)?;
        Some(SuccessorRank {
            is_active: self.is_active(id),
            disk: Reverse(self.handover.disk_of(id)),
            matched_index: progress.matched,
        })
    }

    fn note_applied(&mut self, index: u64) {
        self.applied_index = self.applied_index.max(index);
        self.applied_goal = self.applied_goal.max(index);
    }

    /// Reports the applied index to raft-rs and overrides its random election timeout. Must follow each of its steps.
    fn after_raft_step(&mut self) {
        let log = &self.node.raft.raft_log;
        let applied = self.applied_goal.min(log.committed).min(log.persisted);
        if applied > log.applied {
            self.node.advance_apply_to(applied);
        }

        self.timeout.override_raft(&mut self.node);
    }

    /// Reports a change of term or leader in the outputs, and resets the state that belonged to the old role.
    fn note_role(&mut self) {
        let role = Role {
            term: self.node.raft.term,
            leader: self.leader(),
            leading: self.leading(),
        };
        if role == self.role {
            return;
        }

        let leads_in_same_term = role.leading && role.term == self.role.term;
        if !leads_in_same_term {
            self.outputs.lost_reads.extend(self.reads.lose_asked());
        }
        if role.leading {
            self.members.leads_since = self.ticks;
        }
        self.told_commit.clear();
        self.handover = Handover::default();

        self.role = role;
        self.outputs.role = Some(role);
    }
}

/// Refuses a recovered state that would make raft-rs panic.
fn check_recovered(settings: &Settings, recovered: &Recovered) -> Result<(), ReplicaError> {
    let configuration = &recovered.configuration;
    if validate::check_configuration(configuration, settings.id).is_err() {
        let reason = "the member isn't part of its own group";
        let voter_count = configuration.voters.len() as u64;
        return Err(contradiction(reason, settings.id, voter_count));
    }
    if recovered.hard_state.term == 0 {
        return Err(contradiction("a member's term is never 0", 0, 0));
    }

    let commit_index = recovered.hard_state.commit;
    let last_index = recovered.last_index();
    if commit_index > last_index {
        let reason = "more is committed than the log holds";
        return Err(contradiction(reason, commit_index, last_index));
    }

    let applied_index = recovered.applied_index();
    if applied_index > commit_index || applied_index < recovered.base_index {
        let reason = "the snapshot isn't between the log's base and its commit index";
        return Err(contradiction(reason, applied_index, commit_index));
    }
    Ok(())
}

/// Starts raft-rs on the recovered log.
fn start_node(
    settings: &Settings,
    recovered: Recovered,
) -> Result<RawNode<MemoryStorage>, ReplicaError> {
    let config = Config {
        id: settings.id,
        applied: recovered.applied_index(),
        election_tick: settings.election.ticks(),
        heartbeat_tick: HEARTBEAT_TICKS,
        pre_vote: true,
        check_quorum: true,
        // raft-rs may batch entries onto an empty append for another log position, so `send` batches instead.
        batch_append: false,
        // Followers learn of a commit with the next append or heartbeat, or when they ask for a read. Nothing else
        // waits for that, and extra messages would compete with the answers to callers.
        skip_bcast_commit: true,
        read_only_option: ReadOnlyOption::Safe,
        max_size_per_msg: MESSAGE_BYTES,
        max_inflight_msgs: INFLIGHT_MESSAGES,
        max_uncommitted_size: UNCOMMITTED_BYTES,
        max_committed_size_per_ready: MAX_COMMITTED_BYTES_PER_READY,
        ..Config::default()
    };

    let storage = MemoryStorage::new(recovered);
    let logger = logger::logger(settings.log.clone());
    RawNode::new(&config, storage, &logger).map_err(|source| ReplicaError::Consensus {
        source: Box::new(source),
    })
}
