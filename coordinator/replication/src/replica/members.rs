//! The group's membership, and how it changes.
//!
//! A member's *name* is a place in the group, its *id* one disk. A coordinator with a new disk may replace a silent
//! member of the same name: it joins as a learner, and once it has caught up, one joint change makes it a voter and
//! removes the lost disk. Each step is an entry, so that a new leader continues where the old one stopped. No call here
//! blocks: the newcomer repeats its request until it is a voter.

use std::collections::BTreeMap;

use proto::{
    internal::{Configuration, MembersChange},
    v1::Member,
};
use raft::eraftpb::{Entry, EntryType};

use self::change::AppliedChange;
use super::{Replica, convert, validate};

mod change;

/// A learner counts as caught up within this many entries of the commit index.
const MAX_LEARNER_LAG: u64 = 1_000;
/// Election timeouts (1 s or 0.5 s each) for which a learner must stay caught up before it becomes a voter.
const STEADY_TIMEOUTS: u64 = 1;
/// Ticks for which an invitation is valid: ten minutes.
const INVITATION_TICKS: u64 = 12_000;
/// The most open invitations.
const MAX_INVITATIONS: usize = 256;

/// The progress of a coordinator that asked to join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinState {
    /// A change was proposed to make the coordinator a learner, or to make way for that.
    Asked,
    /// The coordinator receives the log, but has no vote.
    Learner,
    /// The coordinator votes.
    Voter,
}

/// The reason why a membership change was refused. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// Only a leader changes the members, once it is sure that it leads.
    #[error("this member doesn't lead")]
    NotLeading,
    /// This disk was a member and was removed: what it holds is out of date for good.
    #[error("the disk with id {id} was removed from the group and can't come back")]
    Removed {
        /// The disk's id.
        id: u64,
    },
    /// The name is that of a member that answers.
    #[error("`{name}` is a member already, with another disk, and answers")]
    NameInUse {
        /// The member's name.
        name: String,
    },
    /// No member has this name, and the name was not invited.
    #[error("no member is named `{name}`")]
    Unknown {
        /// The unknown name.
        name: String,
    },
    /// Another change is under way.
    #[error("another change of members is under way")]
    Busy,
    /// The limit on open invitations is reached.
    #[error("{MAX_INVITATIONS} other names are invited and have not joined")]
    TooManyInvitations,
    /// The remaining voters that answer would not be a majority.
    #[error("without `{name}`, the reachable members are not a quorum")]
    NoMajority {
        /// The member that was to be removed.
        name: String,
    },
}

/// The membership state that raft-rs doesn't track.
#[derive(Debug, Default)]
pub(super) struct Members {
    /// The configuration as of the last applied change.
    pub configuration: Configuration,
    /// Learners that have caught up, and since which tick.
    ready: BTreeMap<u64, u64>,
    /// Invited names, and the tick at which each invitation expires.
    invited: BTreeMap<String, u64>,
    /// The tick at which this replica became leader. A member's silence counts from then at the earliest.
    pub leads_since: u64,
}

impl Members {
    pub fn new(configuration: Configuration) -> Members {
        Members {
            configuration,
            ..Members::default()
        }
    }

    fn is_joint(&self) -> bool {
        !self.configuration.voters_outgoing.is_empty()
    }

    /// Whether `id` is a voter or a learner.
    fn takes_part(&self, id: u64) -> bool {
        validate::ids_of(&self.configuration).contains(&id)
    }

    /// A member's name; empty if the id is unknown.
    fn name_of(&self, id: u64) -> &str {
        let members = &self.configuration.members;
        match members.iter().find(|member| member.id == id) {
            Some(member) => &member.name,
            None => "",
        }
    }

    /// The ids of all listed members with this name.
    fn ids_named(&self, name: &str) -> impl Iterator<Item = u64> {
        let members = self.configuration.members.iter();
        members
            .filter(move |member| member.name == name)
            .map(|member| member.id)
    }

    /// Another disk of the same name that has a vote.
    fn predecessor(&self, id: u64) -> Option<u64> {
        let voters = &self.configuration.voters;
        self.ids_named(self.name_of(id))
            .find(|namesake| *namesake != id && voters.contains(namesake))
    }

    /// Whether an invitation lets another disk replace this member. It displaces only a voter, not the learner that
    /// joined by it.
    fn is_displaced(&self, id: u64) -> bool {
        self.configuration.voters.contains(&id) && self.invited.contains_key(self.name_of(id))
    }

    /// Adopts a configuration, and forgets the readiness and invitations that it makes obsolete.
    fn adopt(&mut self, configuration: Configuration) {
        self.ready
            .retain(|id, _| configuration.learners.contains(id));

        // An invitation is used up once its member votes.
        for member in &configuration.members {
            let voted_before = self.configuration.voters.contains(&member.id);
            let votes_now = configuration.voters.contains(&member.id);
            if votes_now && !voted_before {
                self.invited.remove(&member.name);
            }
        }

        self.configuration = configuration;
    }
}

impl Replica {
    /// The membership, as of the last change that this replica applied.
    pub fn configuration(&self) -> &Configuration {
        &self.members.configuration
    }

    /// Handles a coordinator's request to join, which it repeats every few hundred milliseconds until it is a voter.
    /// `ready` says that the coordinator has caught up with the group.
    ///
    /// # Errors
    /// The reason why the coordinator can't join, now or ever.
    pub fn join(&mut self, member: &Member, ready: bool) -> Result<JoinState, MembershipError> {
        let id = member.id;
        let configuration = &self.members.configuration;
        if configuration.removed.contains(&id) {
            return Err(MembershipError::Removed { id });
        }
        if !self.is_established_leader() {
            return Err(MembershipError::NotLeading);
        }

        if configuration.voters.contains(&id) {
            return Ok(JoinState::Voter);
        }

        if configuration.learners.contains(&id) {
            if let Some(predecessor) = self.members.predecessor(id)
                && self.keeps_place(predecessor)
            {
                return Err(name_in_use(&member.name));
            }
            self.note_ready(id, ready);
            self.promote();
            return Ok(JoinState::Learner);
        }

        let change = self.admit_newcomer(member)?;
        self.change_members(&change)?;
        Ok(JoinState::Asked)
    }

    /// Checks that a new disk may join under its name, and returns the next change on its way to becoming a learner.
    fn admit_newcomer(&self, newcomer: &Member) -> Result<MembersChange, MembershipError> {
        let name = &newcomer.name;
        let namesakes: Vec<u64> = self.members.ids_named(name).collect();
        if namesakes.is_empty() && !self.members.invited.contains_key(name) {
            return Err(MembershipError::Unknown { name: name.clone() });
        }

        // A namesake that is neither voter nor learner is a placeholder from the founding of this group.
        let is_name_taken = namesakes
            .iter()
            .any(|id| self.members.takes_part(*id) && self.keeps_place(*id));
        if is_name_taken {
            return Err(name_in_use(name));
        }

        // A learner of this name was lost before its promotion, and is removed first.
        let learners = &self.members.configuration.learners;
        if let Some(lost_learner) = namesakes.iter().find(|id| learners.contains(id)) {
            return Ok(change::removal(*lost_learner));
        }
        Ok(change::addition_as_learner(newcomer))
    }

    /// Invites a name: for ten minutes a coordinator with another disk may join under it, even if no member has the
    /// name or its member still answers. Invitations are lost in a change of leader.
    ///
    /// # Errors
    /// [`MembershipError::NotLeading`]; [`MembershipError::NameInUse`] if it is the leader's own name;
    /// [`MembershipError::TooManyInvitations`].
    pub fn invite(&mut self, name: &str) -> Result<(), MembershipError> {
        if !self.leading() {
            return Err(MembershipError::NotLeading);
        }
        if self.members.name_of(self.id) == name {
            return Err(name_in_use(name));
        }

        let invited = &mut self.members.invited;
        if invited.len() >= MAX_INVITATIONS && !invited.contains_key(name) {
            return Err(MembershipError::TooManyInvitations);
        }

        invited.insert(name.to_owned(), self.ticks + INVITATION_TICKS);
        Ok(())
    }

    /// Removes a member permanently; its disk can never rejoin. A leader can't remove itself, only its successor can.
    ///
    /// # Errors
    /// The reason why the member can't be removed.
    pub fn remove(&mut self, name: &str) -> Result<(), MembershipError> {
        if !self.is_established_leader() {
            return Err(MembershipError::NotLeading);
        }
        let Some(id) = self.members.ids_named(name).next() else {
            return Err(MembershipError::Unknown {
                name: name.to_owned(),
            });
        };
        if id == self.id {
            return Err(name_in_use(name));
        }

        if !self.has_active_quorum_without(id) {
            // A leader that was elected a moment ago may not have heard of everybody yet.
            let is_new_leader = self.ticks - self.members.leads_since < self.election_ticks();
            if is_new_leader {
                return Err(MembershipError::Busy);
            }
            return Err(MembershipError::NoMajority {
                name: name.to_owned(),
            });
        }

        self.change_members(&change::removal(id))
    }

    /// Whether more than half of the voters other than `id` are active.
    fn has_active_quorum_without(&self, id: u64) -> bool {
        let voters = &self.members.configuration.voters;
        let remaining: Vec<u64> = voters
            .iter()
            .copied()
            .filter(|voter| *voter != id)
            .collect();
        let active_count = remaining
            .iter()
            .filter(|voter| self.is_active(**voter))
            .count();
        active_count > remaining.len() / 2
    }

    /// Expires invitations, and ends a joint configuration as soon as it is applied, whichever leader began it.
    pub(super) fn tick_members(&mut self) {
        let now = self.ticks;
        self.members.invited.retain(|_, expiry| *expiry > now);

        if self.leading() && self.members.is_joint() {
            // An empty change ends the joint configuration. If it is refused, the next tick tries again.
            let _ = self.change_members(&MembersChange::default());
        }
    }

    /// Applies a committed membership change; returns the new configuration, or `None` if the change is invalid.
    pub(super) fn apply_change(&mut self, data: &[u8]) -> Option<Box<Configuration>> {
        let change = MembersChange::decode(data).ok()?;
        let raft_change = convert::change_to_raft(&change)?;
        // raft-rs refuses a change that doesn't fit the current members, identically on every replica.
        let raft_state = self.node.apply_conf_change(&raft_change).ok()?;

        // raft-rs knows only ids, so the lists of members and of removed ids are updated here.
        let before = &self.members.configuration;
        let mut after = convert::configuration_from_raft(&raft_state);
        let applied = AppliedChange::new(&change, before, &after);
        after.members = applied.update_members(&before.members);
        after.removed = applied.update_removed(&before.removed);
        self.set_members(after.clone());

        // A newcomer counts as just heard, because it must fetch a snapshot before it can answer.
        if let Some(newcomer) = &applied.newcomer {
            self.last_heard.insert(newcomer.id, self.ticks);
        }
        Some(Box::new(after))
    }

    /// Adopts the configuration from an entry or a snapshot.
    pub(super) fn set_members(&mut self, configuration: Configuration) {
        let ids = validate::ids_of(&configuration);
        self.last_heard.retain(|id, _| ids.contains(id));
        self.known_terms.retain(|id, _| ids.contains(id));
        self.told_commit.retain(|id, _| ids.contains(id));

        self.members.adopt(configuration);
    }

    /// Whether a member keeps its place: it is this replica, or it was heard recently and no replacement is invited.
    fn keeps_place(&self, id: u64) -> bool {
        if id == self.id {
            return true;
        }
        if self.members.is_displaced(id) {
            return false;
        }

        let last_heard = self.last_heard.get(&id).copied().unwrap_or(0);
        let silent_since = last_heard.max(self.members.leads_since);
        self.ticks - silent_since < self.replace_after
    }

    /// Whether a member is this replica, or was heard within an election timeout.
    pub(super) fn is_active(&self, id: u64) -> bool {
        if id == self.id {
            return true;
        }
        let Some(last_heard) = self.last_heard.get(&id) else {
            return false;
        };
        self.ticks - last_heard < self.election_ticks()
    }

    /// An election timeout, in ticks.
    pub(super) fn election_ticks(&self) -> u64 {
        self.node.raft.election_timeout() as u64
    }

    /// Tracks since when a learner has been ready: it reports that itself, is active, and has caught up with the log.
    fn note_ready(&mut self, id: u64, reports_ready: bool) {
        let raft = &self.node.raft;
        let matched_index = raft.prs().get(id).map_or(0, |progress| progress.matched);
        let has_caught_up = matched_index + MAX_LEARNER_LAG >= raft.raft_log.committed;

        if reports_ready && self.is_active(id) && has_caught_up {
            self.members.ready.entry(id).or_insert(self.ticks);
        } else {
            self.members.ready.remove(&id);
        }
    }

    /// Promotes learners that have been ready for long enough, and removes the voters that they replace.
    fn promote(&mut self) {
        let mut successors = Vec::new();
        let mut replaced_voters = Vec::new();
        let mut additions = Vec::new();
        for learner in self.steady_learners() {
            match self.members.predecessor(learner) {
                Some(predecessor) => {
                    successors.push(learner);
                    replaced_voters.push(predecessor);
                }
                None => additions.push(learner),
            }
        }

        if replaced_voters.iter().any(|id| self.keeps_place(*id)) {
            return;
        }

        // An even number of voters tolerates no more failures than one fewer, so a fourth voter waits for a fifth.
        let voter_count = self.members.configuration.voters.len() + additions.len();
        if voter_count.is_multiple_of(2) {
            additions.pop();
        }

        let new_voters = [successors, additions].concat();
        if !new_voters.is_empty() {
            // If the change is refused, a learner's next request to join tries again.
            let _ = self.change_members(&change::promotion(&new_voters, &replaced_voters));
        }
    }

    /// The active learners that have been ready for long enough to get a vote, by id.
    fn steady_learners(&self) -> Vec<u64> {
        let steady_ticks = STEADY_TIMEOUTS * self.election_ticks();
        let cutoff = self.ticks.saturating_sub(steady_ticks);

        let mut learners = Vec::new();
        for (&id, &ready_since) in &self.members.ready {
            if ready_since <= cutoff && self.is_active(id) {
                learners.push(id);
            }
        }
        learners
    }

    /// Proposes a change; [`MembershipError::Busy`] while another one is under way, or leadership is handed over.
    fn change_members(&mut self, change: &MembersChange) -> Result<(), MembershipError> {
        let raft = &self.node.raft;
        if raft.has_pending_conf() || raft.lead_transferee.is_some() {
            return Err(MembershipError::Busy);
        }

        // A joint configuration accepts only the empty change that ends it, which is valid nowhere else.
        let ends_joint = change.changes.is_empty();
        if ends_joint != self.members.is_joint() {
            return Err(MembershipError::Busy);
        }

        let mut entry = Entry {
            data: change.encode_to_vec().into(),
            ..Entry::default()
        };
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        self.propose_entries(vec![entry])
            .map_err(|_| MembershipError::Busy)
    }
}

fn name_in_use(name: &str) -> MembershipError {
    MembershipError::NameInUse {
        name: name.to_owned(),
    }
}
