//! The replica: raft-rs behind `step` and `outputs`.

use std::collections::BTreeMap;

use proto::internal::{HardState, PeerMessage};
use raft::{
    Config, RawNode, ReadOnlyOption, SnapshotStatus, StateRole,
    eraftpb::{Entry, Message, MessageType},
};

use self::{
    members::Members, reads::Reads, storage::MemoryStorage, timeout::ElectionTimeout,
    unpersisted::HeldMessages, validate::MessageKind,
};
use crate::{Input, Outputs, Proposal, Recovered, ReplicaError, Role, Settings, Trailing};

mod batch;
mod compaction;
mod convert;
mod follower_reads;
mod logger;
mod members;
mod reads;
mod ready;
mod status;
mod storage;
#[cfg(test)]
mod tests;
mod timeout;
mod unpersisted;
mod validate;

pub(crate) use self::convert::{ADD_VOTER, MEMBERS_ENTRY, REMOVE_MEMBER};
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
    /// Index -> (term, id) of this replica's own proposals that are in the log and not yet decided.
    undecided: BTreeMap<u64, (u64, u64)>,
    reads: Reads,
    held: HeldMessages,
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
    last_heard: BTreeMap<u64, u64>,
    /// The highest term that each other member has on its disk, as far as this one heard.
    known_terms: BTreeMap<u64, u64>,
    /// On a leader: the commit index last sent to each follower.
    told_commit: BTreeMap<u64, u64>,
    role: Role,
    outputs: Outputs,
}

impl Replica {
    /// A replica as it was when it stopped. The state machine has to be loaded from `recovered.snapshot` before
    /// the first step; committed entries behind that come out again.
    ///
    /// # Errors
    /// If what was recovered contradicts itself, or `settings.id` is no member.
    pub fn new(settings: Settings, recovered: Recovered) -> Result<Replica, ReplicaError> {
        check_recovered(&settings, &recovered)?;
        let applied = recovered
            .snapshot
            .as_ref()
            .map_or(recovered.base_index, |snapshot| snapshot.index);
        let members = Members::new(recovered.configuration.clone());
        let written = recovered.hard_state;
        let election = settings.election.ticks();
        let config = Config {
            id: settings.id,
            applied,
            election_tick: election,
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
        let node =
            RawNode::new(&config, storage, &logger).map_err(|source| ReplicaError::Consensus {
                source: Box::new(source),
            })?;
        let mut replica = Replica {
            node,
            id: settings.id,
            trailing: settings.trailing,
            members,
            replace_after: settings.replace_after,
            proposals: Vec::new(),
            undecided: BTreeMap::new(),
            reads: Reads::new(settings.id, settings.boot, election as u64),
            held: HeldMessages::default(),
            timeout: ElectionTimeout::new(settings.seed, election),
            written,
            unwritten_since: None,
            applied_index: applied,
            applied_goal: applied,
            installing: None,
            ticks: 0,
            last_heard: BTreeMap::new(),
            known_terms: BTreeMap::new(),
            told_commit: BTreeMap::new(),
            role: Role {
                term: written.term,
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
                let released = self.held.persisted(number);
                self.release(released);
            }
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
        loop {
            self.note_role();
            let more = self.node.has_ready();
            if more {
                let ready = self.node.ready();
                self.take_ready(ready);
                self.after_raft_step();
            }
            self.outputs.want_snapshot |= self.node.store().take_snapshot_wanted();
            if self.outputs != Outputs::default() {
                return Some(std::mem::take(&mut self.outputs));
            }
            if !more {
                return None;
            }
        }
    }

    fn leading(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    fn tick(&mut self) {
        self.ticks += 1;
        self.outputs
            .lost_reads
            .append(&mut self.reads.expire(self.ticks));
        self.repeat_read_requests();
        // raft-rs must not campaign during an install: it would read unapplied entries that the snapshot replaced.
        if self.installing.is_none() {
            self.node.tick();
            self.timeout.ticked(&self.node);
        }
        self.tick_members();
    }

    fn receive(&mut self, message: PeerMessage) -> Result<(), PeerMessageError> {
        if let Some(kind) = self.examine(&message)? {
            self.last_heard.insert(message.from, self.ticks);
            if kind.has_durable_term() {
                let known = self.known_terms.entry(message.from).or_default();
                *known = message.term.max(*known);
            }
            match kind {
                MessageKind::ReadAsked => self.on_read_asked(message),
                MessageKind::ReadAnswered => self.on_read_answered(&message),
                // The errors of raft-rs for a valid message (a dropped proposal, an unknown peer) need no handling.
                _ => drop(self.node.step(convert::message_to_raft(message, kind))),
            }
        }
        Ok(())
    }

    /// Validates a message and returns its kind; `None` if the message is stale.
    fn examine(&self, message: &PeerMessage) -> Result<Option<MessageKind>, PeerMessageError> {
        let kind = validate::check(message, self.id, &self.members.configuration.removed)?;
        let installing = self.installing.is_some();
        let current =
            validate::check_against(message, kind, &self.node, self.held.must_sync(), installing)?;
        Ok(current.then_some(kind))
    }

    fn propose_waiting(&mut self) {
        let (proposals, empty): (Vec<_>, Vec<_>) = std::mem::take(&mut self.proposals)
            .into_iter()
            .partition(|proposal| !proposal.data.is_empty());
        self.outputs
            .dropped
            .extend(empty.iter().map(|proposal| proposal.id));
        if proposals.is_empty() {
            return;
        }
        let entries: Vec<Entry> = proposals
            .iter()
            .map(|proposal| Entry {
                data: proposal.data.clone(),
                ..Entry::default()
            })
            .collect();
        let mut message = Message {
            from: self.id,
            ..Message::default()
        };
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(entries.into());
        // A follower would forward the proposals, and could then not report their outcome.
        if self.leading() && self.node.raft.step(message).is_ok() {
            let term = self.node.raft.term;
            let first = self.node.raft.raft_log.last_index() + 1 - proposals.len() as u64;
            self.undecided.extend(
                (first..)
                    .zip(proposals)
                    .map(|(index, proposal)| (index, (term, proposal.id))),
            );
        } else {
            self.outputs
                .dropped
                .extend(proposals.iter().map(|proposal| proposal.id));
        }
    }

    /// Starts a round for the waiting reads. raft-rs silently drops reads unless it leads and has committed an entry in
    /// its term, so it is asked only then.
    fn start_read_round(&mut self) {
        if !self.reads.any_waiting() {
            return;
        }
        if self.knows_another_leader() {
            self.ask_leader();
        } else if !self.leading() {
            self.outputs.lost_reads.append(&mut self.reads.lose());
        } else if self.node.raft.commit_to_current_term() {
            let context = self.reads.ask(self.ticks);
            self.node.read_index(context);
        }
    }

    fn transfer_leadership(&mut self, to: Option<u64>) {
        if !self.leading() {
            return;
        }
        let voters = |id: &u64| *id != self.id && self.members.configuration.voters.contains(id);
        let best = || {
            let active = self
                .members
                .configuration
                .voters
                .iter()
                .filter(|id| voters(id));
            active.max_by_key(|id| {
                self.node
                    .raft
                    .prs()
                    .get(**id)
                    .map(|progress| (progress.recent_active, progress.matched))
            })
        };
        if let Some(to) = to.filter(voters).or_else(|| best().copied()) {
            self.node.transfer_leader(to);
        }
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

    fn note_role(&mut self) {
        let raft = &self.node.raft;
        let leader = (raft.leader_id != 0).then_some(raft.leader_id);
        let role = Role {
            term: raft.term,
            leader,
            leading: self.leading(),
        };
        if role == self.role {
            return;
        }
        if role.term != self.role.term || !role.leading {
            self.outputs.lost_reads.append(&mut self.reads.lose_asked());
        }
        if role.leading {
            self.members.leads_since = self.ticks;
        }
        self.told_commit.clear();
        self.role = role;
        self.outputs.role = Some(role);
    }
}

/// Refuses a recovered state that would make raft-rs panic.
fn check_recovered(settings: &Settings, recovered: &Recovered) -> Result<(), ReplicaError> {
    let contradiction = |reason, left, right| {
        Err(ReplicaError::Contradiction {
            reason,
            left,
            right,
        })
    };
    let configuration = &recovered.configuration;
    if validate::check_configuration(configuration, settings.id).is_err() {
        return contradiction(
            "the member isn't part of its own group",
            settings.id,
            configuration.voters.len() as u64,
        );
    }
    let applied = recovered
        .snapshot
        .as_ref()
        .map_or(recovered.base_index, |snapshot| snapshot.index);
    let commit = recovered.hard_state.commit;
    let last = recovered.last_index();
    if recovered.hard_state.term == 0 {
        return contradiction("a member's term is never 0", 0, 0);
    }
    if commit > last {
        return contradiction("more is committed than the log holds", commit, last);
    }
    if applied > commit || applied < recovered.base_index {
        return contradiction(
            "the snapshot isn't between the log's base and its commit index",
            applied,
            commit,
        );
    }
    Ok(())
}
