//! Who takes part, and how that changes.
//!
//! A member's *name* is a place in the group, its *id* one disk. A coordinator with another disk that asks to take part under
//! the name of a member that no longer answers takes its place: it gets the log without a vote first, and once it has all of
//! it, one joint change brings it in and takes the lost disk out. Each step is an entry, so that a new leader goes on where the
//! one before it was. Nothing of this waits: who asks, asks again until it votes.

use std::collections::BTreeMap;

use prost::Message as _;
use proto::{
    internal::{Configuration, MemberChange, MembersChange},
    v1::Member,
};
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::{
    Replica,
    convert::{self, LEARNER, REMOVED, VOTER},
    guard,
};

/// Transition of a change that holds in both the old and the new majority until another entry ends it.
const JOINT: u32 = 2;
/// A newcomer is given a vote once it was so close behind, in entries,
const CLOSE: u64 = 1_000;
/// for so many election timeouts: 1 s, or half of that.
const STEADY: u64 = 1;
/// A name that somebody let in holds for so many ticks: ten minutes.
const INVITED: u64 = 12_000;
/// Removed ids that are remembered: who was removed before them has long heard of it, or never comes back.
const REMEMBERED: usize = 256;

/// How far a coordinator is that asked to take part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// An entry that makes it a learner is on its way.
    Asked,
    /// It gets the log.
    Learner,
    /// It votes.
    Voter,
}

/// Why members don't change as somebody asked. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unchanged {
    /// Only a leader changes the members, once it is sure that it leads.
    #[error("this member doesn't lead")]
    NotLeading,
    /// This disk was a member and was removed: what it holds is out of date for good.
    #[error("the disk with id {id} was removed from the group and can't come back")]
    Removed {
        /// The disk.
        id: u64,
    },
    /// The name is that of a member that answers.
    #[error("`{name}` is a member already, with another disk, and answers")]
    NameInUse {
        /// The name.
        name: String,
    },
    /// No member has this name, and nobody let it in.
    #[error("no member is named `{name}`")]
    Unknown {
        /// The name.
        name: String,
    },
    /// Another change is under way.
    #[error("another change of members is under way")]
    Busy,
    /// Those who stay and answer would be no majority.
    #[error("without `{name}` the members that answer are no majority")]
    NoMajority {
        /// Who was to go.
        name: String,
    },
}

/// What a replica knows of the group beside what the library does.
#[derive(Debug, Default)]
pub(super) struct Members {
    /// As applied.
    pub configuration: Configuration,
    /// Learners that say they have all, and since which tick that is true.
    ready: BTreeMap<u64, u64>,
    /// Names that somebody let in, and until when.
    invited: BTreeMap<String, u64>,
    /// Since when this replica leads; whoever was not heard since may still have answered the leader before.
    pub leads_since: u64,
}

impl Members {
    pub fn new(configuration: Configuration) -> Members {
        Members { configuration, ..Members::default() }
    }

    fn is_joint(&self) -> bool {
        !self.configuration.voters_outgoing.is_empty()
    }

    /// Whether it has the log, with a vote or without.
    fn takes_part(&self, id: u64) -> bool {
        guard::ids_of(&self.configuration).contains(&id)
    }

    fn name_of(&self, id: u64) -> &str {
        self.configuration.members.iter().find(|member| member.id == id).map_or("", |member| &member.name)
    }

    /// Another disk of the same name that has a vote.
    fn predecessor(&self, id: u64) -> Option<u64> {
        let Configuration { members, voters, .. } = &self.configuration;
        let name = self.name_of(id);
        members.iter().find(|one| one.id != id && one.name == name && voters.contains(&one.id)).map(|one| one.id)
    }
}

impl Replica {
    /// Who the members are, as far as this replica applied.
    pub fn configuration(&self) -> &Configuration {
        &self.members.configuration
    }

    /// A coordinator asks to take part with this disk, under its name; it is to ask again every few hundred milliseconds until
    /// it votes. `ready`: it has all that the group has but for the last moments.
    ///
    /// # Errors
    /// Why it can't, now or ever.
    pub fn join(&mut self, member: &Member, ready: bool) -> Result<Place, Unchanged> {
        let (id, name) = (member.id, member.name.clone());
        let Configuration { voters, learners, removed, members, .. } = &self.members.configuration;
        if removed.contains(&id) {
            return Err(Unchanged::Removed { id });
        }
        if !self.leading() || !self.node.raft.commit_to_current_term() {
            return Err(Unchanged::NotLeading);
        }
        if voters.contains(&id) {
            return Ok(Place::Voter);
        }
        if learners.contains(&id) {
            if self.members.predecessor(id).is_some_and(|old| self.answers(old)) {
                return Err(Unchanged::NameInUse { name });
            }
            self.note_ready(id, ready);
            self.promote();
            return Ok(Place::Learner);
        }
        let namesakes: Vec<u64> = members.iter().filter(|other| other.name == name).map(|other| other.id).collect();
        // One that takes no part is awaited: this group began with the state of one in which it was a member.
        let present: Vec<u64> = namesakes.iter().copied().filter(|other| self.members.takes_part(*other)).collect();
        if present.iter().any(|other| self.answers(*other)) {
            return Err(Unchanged::NameInUse { name });
        }
        if namesakes.is_empty() && !self.members.invited.contains_key(&name) {
            return Err(Unchanged::Unknown { name });
        }
        let change = match present.iter().find(|other| learners.contains(other)) {
            // It was lost before it came to vote.
            Some(lost) => change(0, [(REMOVED, *lost)]),
            None => MembersChange { context: member.encode_to_vec().into(), ..change(0, [(LEARNER, id)]) },
        };
        if self.change_members(&change) { Ok(Place::Asked) } else { Err(Unchanged::Busy) }
    }

    /// For the next ten minutes a coordinator with another disk may join under this name, though no member has it, or
    /// though the one that has it answers. A new leader doesn't know of it.
    ///
    /// # Errors
    /// [`Unchanged::NotLeading`]; [`Unchanged::NameInUse`] if it is the leader's own name.
    pub fn invite(&mut self, name: &str) -> Result<(), Unchanged> {
        if !self.leading() {
            return Err(Unchanged::NotLeading);
        }
        if self.members.name_of(self.id) == name {
            return Err(Unchanged::NameInUse { name: name.to_owned() });
        }
        // Names are few: each was typed by somebody.
        if self.members.invited.len() < REMEMBERED {
            self.members.invited.insert(name.to_owned(), self.ticks + INVITED);
        }
        Ok(())
    }

    /// Takes a member out for good; its disk never comes back. The leader is taken out by the next one.
    ///
    /// # Errors
    /// Why it can't be.
    pub fn remove(&mut self, name: &str) -> Result<(), Unchanged> {
        if !self.leading() || !self.node.raft.commit_to_current_term() {
            return Err(Unchanged::NotLeading);
        }
        let Configuration { members, voters, .. } = &self.members.configuration;
        let unknown = Unchanged::Unknown { name: name.to_owned() };
        let id = members.iter().find(|member| member.name == name).map(|member| member.id).ok_or(unknown)?;
        if id == self.id {
            return Err(Unchanged::NameInUse { name: name.to_owned() });
        }
        let stay: Vec<u64> = voters.iter().copied().filter(|voter| *voter != id).collect();
        let answer = stay.iter().filter(|voter| self.is_active(**voter)).count();
        if answer <= stay.len() / 2 {
            // A leader that was elected a moment ago may not have heard of everybody yet.
            if self.ticks - self.members.leads_since < self.patience() {
                return Err(Unchanged::Busy);
            }
            return Err(Unchanged::NoMajority { name: name.to_owned() });
        }
        if self.change_members(&change(0, [(REMOVED, id)])) { Ok(()) } else { Err(Unchanged::Busy) }
    }

    /// Ends a joint configuration as soon as it is applied, whoever began it.
    pub(super) fn tend_members(&mut self) {
        let now = self.ticks;
        self.members.invited.retain(|_, until| *until > now);
        if self.leading() && self.members.is_joint() {
            self.change_members(&MembersChange::default());
        }
    }

    /// An entry that changes the members is committed: it holds from here on.
    pub(super) fn apply_change(&mut self, data: &[u8]) -> Option<Box<Configuration>> {
        let change = MembersChange::decode(data).ok()?;
        // The library refuses what doesn't fit the present members, everywhere alike.
        let state = self.node.apply_conf_change(&convert::change_to_raft(&change)?).ok()?;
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
        let ids = guard::ids_of(&after);
        let joins = Member::decode(&*change.context).ok().filter(|member| ids.contains(&member.id));
        // Whoever is awaited stays so until a disk of the name is here, or somebody gives up on it.
        let parted = guard::ids_of(&before);
        let is_awaited = |one: &Member| {
            !parted.contains(&one.id)
                && joins.as_ref().is_none_or(|joins| joins.name != one.name)
                && change.changes.iter().all(|change| change.member != one.id)
        };
        let known = before.members.iter().filter(|one| joins.as_ref().is_none_or(|joins| joins.id != one.id));
        let stay = known.filter(|member| ids.contains(&member.id) || is_awaited(member));
        after.members = stay.cloned().chain(joins.clone()).collect();
        after.removed.clone_from(&before.removed);
        after.removed.extend(parted.difference(&ids));
        let surplus = after.removed.len().saturating_sub(REMEMBERED);
        after.removed.drain(..surplus);
        self.set_members(after.clone());
        // Whoever joins has yet to fetch all before it can say anything.
        self.heard.extend(joins.map(|member| (member.id, self.ticks)));
        Some(Box::new(after))
    }

    /// The members are others now, by an entry or by a snapshot.
    pub(super) fn set_members(&mut self, configuration: Configuration) {
        let ids = guard::ids_of(&configuration);
        self.members.ready.retain(|id, _| configuration.learners.contains(id));
        // Whoever was let in votes now: the next one is to be let in anew.
        let before = std::mem::take(&mut self.members.configuration);
        let votes_now = |id: u64| configuration.voters.contains(&id) && !before.voters.contains(&id);
        for member in configuration.members.iter().filter(|member| votes_now(member.id)) {
            self.members.invited.remove(&member.name);
        }
        self.heard.retain(|id, _| ids.contains(id));
        self.known_terms.retain(|id, _| ids.contains(id));
        self.told_commit.retain(|id, _| ids.contains(id));
        self.members.configuration = configuration;
    }

    /// Whether a member keeps its place: it is this one, or was heard of late, and nobody said that another may have it.
    fn answers(&self, id: u64) -> bool {
        let heard = self.heard.get(&id).copied().unwrap_or(0).max(self.members.leads_since);
        // A newcomer has the name from whoever let it in.
        let Members { configuration, invited, .. } = &self.members;
        let is_given_up = configuration.voters.contains(&id) && invited.contains_key(self.members.name_of(id));
        id == self.id || (self.ticks - heard < self.replace_after && !is_given_up)
    }

    fn is_active(&self, id: u64) -> bool {
        id == self.id || self.heard.get(&id).is_some_and(|heard| self.ticks - heard < self.patience())
    }

    /// An election timeout, in ticks.
    pub(super) fn patience(&self) -> u64 {
        self.node.raft.election_timeout() as u64
    }

    fn note_ready(&mut self, id: u64, ready: bool) {
        let committed = self.node.raft.raft_log.committed;
        let matched = self.node.raft.prs().get(id).map_or(0, |progress| progress.matched);
        if ready && self.is_active(id) && matched + CLOSE >= committed {
            self.members.ready.entry(id).or_insert(self.ticks);
        } else {
            self.members.ready.remove(&id);
        }
    }

    /// Gives learners that have been ready for a while their vote, and takes out those whose names they have.
    fn promote(&mut self) {
        let due = self.ticks.saturating_sub(STEADY * self.patience());
        let ready = self.members.ready.iter().filter(|(id, since)| **since <= due && self.is_active(**id));
        let (takeovers, more): (Vec<u64>, Vec<u64>) =
            ready.map(|(id, _)| *id).partition(|id| self.members.predecessor(*id).is_some());
        let taken_over = takeovers.iter().filter_map(|id| self.members.predecessor(*id)).collect::<Vec<_>>();
        if taken_over.iter().any(|old| self.answers(*old)) {
            return;
        }
        // An even number of voters bears no more losses than one less: a third waits for a fifth.
        let odd = (self.members.configuration.voters.len() + more.len()) % 2 == 1;
        let more = &more[..more.len() - usize::from(!odd && !more.is_empty())];
        let votes = takeovers.iter().chain(more).map(|id| (VOTER, *id));
        let changes: Vec<(u32, u64)> = votes.chain(taken_over.into_iter().map(|id| (REMOVED, id))).collect();
        if !changes.is_empty() {
            self.change_members(&change(JOINT, changes));
        }
    }

    /// Proposes a change; false while another one is under way, or leadership is handed over.
    fn change_members(&mut self, change: &MembersChange) -> bool {
        let raft = &mut self.node.raft;
        let leaves = change.changes.is_empty();
        if raft.has_pending_conf() || raft.lead_transferee.is_some() || leaves != self.members.is_joint() {
            return false;
        }
        let mut entry = Entry { data: change.encode_to_vec().into(), ..Entry::default() };
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        let mut message = Message { from: self.id, ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(vec![entry].into());
        raft.step(message).is_ok()
    }
}

fn change(transition: u32, changes: impl IntoIterator<Item = (u32, u64)>) -> MembersChange {
    let changes = changes.into_iter().map(|(kind, member)| MemberChange { kind, member }).collect();
    MembersChange { transition, changes, context: Default::default() }
}
