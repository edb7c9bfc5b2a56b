//! The changes that a leader proposes, and their effect on the parts of a configuration that raft-rs doesn't know.

use std::collections::BTreeSet;

use proto::{
    internal::{Configuration, MemberChange, MembersChange},
    v1::Member,
};

use crate::replica::{
    convert::{ADD_LEARNER, ADD_VOTER, JOINT, REMOVE_MEMBER, SINGLE},
    validate,
};

/// The most removed ids remembered. A disk that was removed earlier has long learned of it, or never returns.
const MAX_REMOVED_IDS: usize = 256;

/// The change that adds a learner. Its context carries the newcomer's name and addresses to every replica.
pub(super) fn addition_as_learner(newcomer: &Member) -> MembersChange {
    MembersChange {
        transition: SINGLE,
        changes: vec![MemberChange {
            kind: ADD_LEARNER,
            member: newcomer.id,
        }],
        context: newcomer.encode_to_vec().into(),
    }
}

/// The change that removes one member.
pub(super) fn removal(id: u64) -> MembersChange {
    MembersChange {
        transition: SINGLE,
        changes: vec![MemberChange {
            kind: REMOVE_MEMBER,
            member: id,
        }],
        ..MembersChange::default()
    }
}

/// The joint change that gives learners their votes and removes the voters that they replace.
pub(super) fn promotion(new_voters: &[u64], replaced_voters: &[u64]) -> MembersChange {
    let mut changes = Vec::new();
    for &member in new_voters {
        changes.push(MemberChange {
            kind: ADD_VOTER,
            member,
        });
    }
    for &member in replaced_voters {
        changes.push(MemberChange {
            kind: REMOVE_MEMBER,
            member,
        });
    }

    MembersChange {
        transition: JOINT,
        changes,
        ..MembersChange::default()
    }
}

/// A change that raft-rs has applied, with the ids of all voters and learners before and after it.
pub(super) struct AppliedChange<'a> {
    changes: &'a [MemberChange],
    ids_before: BTreeSet<u64>,
    ids_after: BTreeSet<u64>,
    /// The member that joined by this change.
    pub newcomer: Option<Member>,
}

impl<'a> AppliedChange<'a> {
    pub(super) fn new(
        change: &'a MembersChange,
        before: &Configuration,
        after: &Configuration,
    ) -> AppliedChange<'a> {
        let ids_after = validate::ids_of(after);
        // An empty context decodes to a member with id 0, which is in no configuration.
        let newcomer = match Member::decode(&*change.context) {
            Ok(member) if ids_after.contains(&member.id) => Some(member),
            _ => None,
        };

        AppliedChange {
            changes: &change.changes,
            ids_before: validate::ids_of(before),
            ids_after,
            newcomer,
        }
    }

    /// The members after the change: those that stay listed, then the newcomer.
    pub(super) fn update_members(&self, members_before: &[Member]) -> Vec<Member> {
        let staying = members_before
            .iter()
            .filter(|member| self.stays_listed(member));
        staying.chain(&self.newcomer).cloned().collect()
    }

    /// The most recently removed ids after the change, oldest first.
    pub(super) fn update_removed(&self, removed_before: &[u64]) -> Vec<u64> {
        let mut removed = removed_before.to_vec();
        removed.extend(self.ids_before.difference(&self.ids_after));

        let surplus = removed.len().saturating_sub(MAX_REMOVED_IDS);
        removed.drain(..surplus);
        removed
    }

    /// Whether a member keeps its record in the list. An earlier record of the newcomer gives way to its new one.
    fn stays_listed(&self, member: &Member) -> bool {
        let is_newcomer = self
            .newcomer
            .as_ref()
            .is_some_and(|newcomer| newcomer.id == member.id);
        if is_newcomer {
            return false;
        }
        self.ids_after.contains(&member.id) || self.is_still_awaited(member)
    }

    /// Whether a member is a placeholder from the founding of the group. It stays listed until a disk joins under its
    /// name, or it is removed.
    fn is_still_awaited(&self, member: &Member) -> bool {
        let is_placeholder = !self.ids_before.contains(&member.id);
        let is_name_taken = self
            .newcomer
            .as_ref()
            .is_some_and(|newcomer| newcomer.name == member.name);
        let is_changed = self.changes.iter().any(|change| change.member == member.id);
        is_placeholder && !is_name_taken && !is_changed
    }
}
