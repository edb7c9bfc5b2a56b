//! The group's membership, and how it changes.
//!
//! A member's *name* is a place in the group, its *id* one disk. A coordinator with a new disk may replace a silent
//! member of the same name: it joins as a learner, and once it has caught up, one joint change makes it a voter and
//! removes the lost disk. Each step is an entry, so that a new leader continues where the old one stopped. No call here
//! blocks: the newcomer repeats its request until it is a voter.

use std::collections::BTreeMap;

use proto::{
    internal::{Configuration, MemberChange, MembersChange},
    v1::Member,
};
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::{
    Replica,
    convert::{self, ADD_LEARNER, ADD_VOTER, REMOVE_MEMBER},
    validate,
};

/// The transition for joint consensus: both the old and the new majority are needed until another entry ends it.
const JOINT: u32 = 2;
/// A learner counts as caught up within this many entries of the commit index.
const MAX_LEARNER_LAG: u64 = 1_000;
/// Election timeouts (1 s or 0.5 s each) for which a learner must stay caught up before it becomes a voter.
const STEADY_TIMEOUTS: u64 = 1;
/// Ticks for which an invitation is valid: ten minutes.
const INVITATION_TICKS: u64 = 12_000;
/// The most removed ids remembered. A disk that was removed earlier has long learned of it, or never returns.
const MAX_REMOVED_IDS: usize = 256;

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

    fn name_of(&self, id: u64) -> &str {
        self.configuration
            .members
            .iter()
            .find(|member| member.id == id)
            .map_or("", |member| &member.name)
    }

    /// Another disk of the same name that has a vote.
    fn predecessor(&self, id: u64) -> Option<u64> {
        let Configuration {
            members, voters, ..
        } = &self.configuration;
        let name = self.name_of(id);
        members
            .iter()
            .find(|one| one.id != id && one.name == name && voters.contains(&one.id))
            .map(|one| one.id)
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
        let name = member.name.clone();
        let Configuration {
            voters,
            learners,
            removed,
            members,
            ..
        } = &self.members.configuration;
        if removed.contains(&id) {
            return Err(MembershipError::Removed { id });
        }
        if !self.leading() || !self.node.raft.commit_to_current_term() {
            return Err(MembershipError::NotLeading);
        }
        if voters.contains(&id) {
            return Ok(JoinState::Voter);
        }
        if learners.contains(&id) {
            if self
                .members
                .predecessor(id)
                .is_some_and(|old| self.keeps_place(old))
            {
                return Err(MembershipError::NameInUse { name });
            }
            self.note_ready(id, ready);
            self.promote();
            return Ok(JoinState::Learner);
        }
        let namesakes: Vec<u64> = members
            .iter()
            .filter(|other| other.name == name)
            .map(|other| other.id)
            .collect();
        // A namesake that is neither voter nor learner is a placeholder from the founding of this group.
        let present: Vec<u64> = namesakes
            .iter()
            .copied()
            .filter(|other| self.members.takes_part(*other))
            .collect();
        if present.iter().any(|other| self.keeps_place(*other)) {
            return Err(MembershipError::NameInUse { name });
        }
        if namesakes.is_empty() && !self.members.invited.contains_key(&name) {
            return Err(MembershipError::Unknown { name });
        }
        let change = match present.iter().find(|other| learners.contains(other)) {
            // A learner of this name was lost before its promotion, and is removed first.
            Some(lost) => change(0, [(REMOVE_MEMBER, *lost)]),
            None => MembersChange {
                context: member.encode_to_vec().into(),
                ..change(0, [(ADD_LEARNER, id)])
            },
        };
        if self.change_members(&change) {
            Ok(JoinState::Asked)
        } else {
            Err(MembershipError::Busy)
        }
    }

    /// Invites a name: for ten minutes a coordinator with another disk may join under it, even if no member has the
    /// name or its member still answers. Invitations are lost in a change of leader.
    ///
    /// # Errors
    /// [`MembershipError::NotLeading`]; [`MembershipError::NameInUse`] if it is the leader's own name.
    pub fn invite(&mut self, name: &str) -> Result<(), MembershipError> {
        if !self.leading() {
            return Err(MembershipError::NotLeading);
        }
        if self.members.name_of(self.id) == name {
            return Err(MembershipError::NameInUse {
                name: name.to_owned(),
            });
        }
        // Operators type invitations by hand, so this bound is not reached in practice.
        if self.members.invited.len() < MAX_REMOVED_IDS {
            self.members
                .invited
                .insert(name.to_owned(), self.ticks + INVITATION_TICKS);
        }
        Ok(())
    }

    /// Removes a member permanently; its disk can never rejoin. A leader can't remove itself, only its successor can.
    ///
    /// # Errors
    /// The reason why the member can't be removed.
    pub fn remove(&mut self, name: &str) -> Result<(), MembershipError> {
        if !self.leading() || !self.node.raft.commit_to_current_term() {
            return Err(MembershipError::NotLeading);
        }
        let Configuration {
            members, voters, ..
        } = &self.members.configuration;
        let unknown = MembershipError::Unknown {
            name: name.to_owned(),
        };
        let id = members
            .iter()
            .find(|member| member.name == name)
            .map(|member| member.id)
            .ok_or(unknown)?;
        if id == self.id {
            return Err(MembershipError::NameInUse {
                name: name.to_owned(),
            });
        }
        let stay: Vec<u64> = voters
            .iter()
            .copied()
            .filter(|voter| *voter != id)
            .collect();
        let answer = stay.iter().filter(|voter| self.is_active(**voter)).count();
        if answer <= stay.len() / 2 {
            // A leader that was elected a moment ago may not have heard of everybody yet.
            if self.ticks - self.members.leads_since < self.election_ticks() {
                return Err(MembershipError::Busy);
            }
            return Err(MembershipError::NoMajority {
                name: name.to_owned(),
            });
        }
        if self.change_members(&change(0, [(REMOVE_MEMBER, id)])) {
            Ok(())
        } else {
            Err(MembershipError::Busy)
        }
    }

    /// Ends a joint configuration as soon as it is applied, whoever began it.
    pub(super) fn tick_members(&mut self) {
        let now = self.ticks;
        self.members.invited.retain(|_, until| *until > now);
        if self.leading() && self.members.is_joint() {
            self.change_members(&MembersChange::default());
        }
    }

    /// Applies a committed membership change; returns the new configuration, or `None` if the change is invalid.
    pub(super) fn apply_change(&mut self, data: &[u8]) -> Option<Box<Configuration>> {
        let change = MembersChange::decode(data).ok()?;
        // raft-rs refuses a change that doesn't fit the current members, identically on every replica.
        let state = self
            .node
            .apply_conf_change(&convert::change_to_raft(&change)?)
            .ok()?;
        let before = self.members.configuration.clone();
        let sorted = |ids: &[u64]| {
            let mut ids = ids.to_vec();
            ids.sort_unstable();
            ids
        };
        let mut after = Configuration {
            voters: sorted(&state.voters),
            learners: sorted(&state.learners),
            voters_outgoing: sorted(&state.voters_outgoing),
            learners_next: sorted(&state.learners_next),
            auto_leave: state.auto_leave,
            ..Configuration::default()
        };
        let ids = validate::ids_of(&after);
        let joins = Member::decode(&*change.context)
            .ok()
            .filter(|member| ids.contains(&member.id));
        // An awaited member stays listed until a disk joins under its name, or it is removed.
        let parted = validate::ids_of(&before);
        let is_awaited = |one: &Member| {
            !parted.contains(&one.id)
                && joins.as_ref().is_none_or(|joins| joins.name != one.name)
                && change.changes.iter().all(|change| change.member != one.id)
        };
        let known = before
            .members
            .iter()
            .filter(|one| joins.as_ref().is_none_or(|joins| joins.id != one.id));
        let stay = known.filter(|member| ids.contains(&member.id) || is_awaited(member));
        after.members = stay.cloned().chain(joins.clone()).collect();
        after.removed.clone_from(&before.removed);
        after.removed.extend(parted.difference(&ids));
        let surplus = after.removed.len().saturating_sub(MAX_REMOVED_IDS);
        after.removed.drain(..surplus);
        self.set_members(after.clone());
        // A newcomer counts as just heard, because it must fetch a snapshot before it can answer.
        self.last_heard
            .extend(joins.map(|member| (member.id, self.ticks)));
        Some(Box::new(after))
    }

    /// Adopts the configuration from an entry or a snapshot.
    pub(super) fn set_members(&mut self, configuration: Configuration) {
        let ids = validate::ids_of(&configuration);
        self.members
            .ready
            .retain(|id, _| configuration.learners.contains(id));
        // An invitation is used up once its member votes.
        let before = std::mem::take(&mut self.members.configuration);
        let votes_now =
            |id: u64| configuration.voters.contains(&id) && !before.voters.contains(&id);
        for member in configuration
            .members
            .iter()
            .filter(|member| votes_now(member.id))
        {
            self.members.invited.remove(&member.name);
        }
        self.last_heard.retain(|id, _| ids.contains(id));
        self.known_terms.retain(|id, _| ids.contains(id));
        self.told_commit.retain(|id, _| ids.contains(id));
        self.members.configuration = configuration;
    }

    /// Whether a member keeps its place: it is this replica, or it was heard recently and no replacement is invited.
    fn keeps_place(&self, id: u64) -> bool {
        let heard = self
            .last_heard
            .get(&id)
            .copied()
            .unwrap_or(0)
            .max(self.members.leads_since);
        // An invitation displaces only a voter, not the learner that joined by it.
        let Members {
            configuration,
            invited,
            ..
        } = &self.members;
        let is_given_up =
            configuration.voters.contains(&id) && invited.contains_key(self.members.name_of(id));
        id == self.id || (self.ticks - heard < self.replace_after && !is_given_up)
    }

    fn is_active(&self, id: u64) -> bool {
        id == self.id
            || self
                .last_heard
                .get(&id)
                .is_some_and(|heard| self.ticks - heard < self.election_ticks())
    }

    /// An election timeout, in ticks.
    pub(super) fn election_ticks(&self) -> u64 {
        self.node.raft.election_timeout() as u64
    }

    fn note_ready(&mut self, id: u64, ready: bool) {
        let committed = self.node.raft.raft_log.committed;
        let matched = self
            .node
            .raft
            .prs()
            .get(id)
            .map_or(0, |progress| progress.matched);
        if ready && self.is_active(id) && matched + MAX_LEARNER_LAG >= committed {
            self.members.ready.entry(id).or_insert(self.ticks);
        } else {
            self.members.ready.remove(&id);
        }
    }

    /// Promotes learners that have been ready for long enough, and removes the voters that they replace.
    fn promote(&mut self) {
        let due = self
            .ticks
            .saturating_sub(STEADY_TIMEOUTS * self.election_ticks());
        let ready = self
            .members
            .ready
            .iter()
            .filter(|(id, since)| **since <= due && self.is_active(**id));
        let (takeovers, more): (Vec<u64>, Vec<u64>) = ready
            .map(|(id, _)| *id)
            .partition(|id| self.members.predecessor(*id).is_some());
        let taken_over = takeovers
            .iter()
            .filter_map(|id| self.members.predecessor(*id))
            .collect::<Vec<_>>();
        if taken_over.iter().any(|old| self.keeps_place(*old)) {
            return;
        }
        // An even number of voters tolerates no more failures than one fewer, so a fourth voter waits for a fifth.
        let odd = (self.members.configuration.voters.len() + more.len()) % 2 == 1;
        let more = &more[..more.len() - usize::from(!odd && !more.is_empty())];
        let votes = takeovers.iter().chain(more).map(|id| (ADD_VOTER, *id));
        let changes: Vec<(u32, u64)> = votes
            .chain(taken_over.into_iter().map(|id| (REMOVE_MEMBER, id)))
            .collect();
        if !changes.is_empty() {
            self.change_members(&change(JOINT, changes));
        }
    }

    /// Proposes a change; false while another one is under way, or leadership is handed over.
    fn change_members(&mut self, change: &MembersChange) -> bool {
        let raft = &mut self.node.raft;
        let leaves = change.changes.is_empty();
        if raft.has_pending_conf()
            || raft.lead_transferee.is_some()
            || leaves != self.members.is_joint()
        {
            return false;
        }
        let mut entry = Entry {
            data: change.encode_to_vec().into(),
            ..Entry::default()
        };
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        let mut message = Message {
            from: self.id,
            ..Message::default()
        };
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(vec![entry].into());
        raft.step(message).is_ok()
    }
}

fn change(transition: u32, changes: impl IntoIterator<Item = (u32, u64)>) -> MembersChange {
    let changes = changes
        .into_iter()
        .map(|(kind, member)| MemberChange { kind, member })
        .collect();
    MembersChange {
        transition,
        changes,
        context: Default::default(),
    }
}
