//! Recovery at start: the log and the snapshots, checked against each other.

use bytes::Bytes;
use proto::{
    internal::{Configuration, HardState, LogEntry, MembersChange, SnapshotMetadata},
    v1::Member,
};

use crate::{
    LogContents, ReplicaError, Snapshots, Volume,
    replica::{ADD_VOTER, MEMBERS_ENTRY, REMOVE_MEMBER},
};

/// The recovered state that a replica starts from.
#[derive(Clone, Debug, PartialEq)]
pub struct Recovered {
    /// Term, vote and commit.
    pub hard_state: HardState,
    /// The group's membership.
    pub configuration: Configuration,
    /// The snapshot to load into the state machine before the first step; `None` means an empty state.
    pub snapshot: Option<SnapshotMetadata>,
    /// The last entry that is no longer in the log; at most the snapshot's index.
    pub base_index: u64,
    /// The term of the entry at `base_index`.
    pub base_term: u64,
    /// All entries after the base.
    pub entries: Vec<LogEntry>,
}

impl Recovered {
    /// The index of the last entry, or of the base if the log is empty.
    pub fn last_index(&self) -> u64 {
        self.entries
            .last()
            .map_or(self.base_index, |entry| entry.index)
    }

    /// The index and data of each proposal after `index`, committed or not.
    pub fn data_behind(&self, index: u64) -> impl Iterator<Item = (u64, &Bytes)> {
        let entries = self.entries.iter().filter(move |entry| entry.index > index);
        entries
            .filter(|entry| entry.kind == 0 && !entry.data.is_empty())
            .map(|entry| (entry.index, &entry.data))
    }

    /// The members and the voters' ids after the committed changes in the log, which `configuration` doesn't include.
    pub fn newest_members(&self) -> (Vec<Member>, Vec<u64>) {
        let Configuration {
            mut members,
            mut voters,
            ..
        } = self.configuration.clone();
        let applied = self.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        let is_change = |entry: &&LogEntry| entry.kind == MEMBERS_ENTRY && entry.index > applied;
        let entries = self
            .entries
            .iter()
            .filter(is_change)
            .filter(|entry| entry.index <= self.hard_state.commit);
        for change in entries.filter_map(|entry| MembersChange::decode(&*entry.data).ok()) {
            if let Some(joins) = Member::decode(&*change.context)
                .ok()
                .filter(|member| member.id != 0)
            {
                members.retain(|member| member.id != joins.id);
                members.push(joins);
            }
            for one in &change.changes {
                voters.retain(|id| *id != one.member);
                match one.kind {
                    ADD_VOTER => voters.push(one.member),
                    REMOVE_MEMBER => members.retain(|member| member.id != one.member),
                    _ => {}
                }
            }
        }
        (members, voters)
    }

    /// The term of an entry in the log, or of its base.
    pub fn term(&self, index: u64) -> Option<u64> {
        if index == self.base_index {
            return Some(self.base_term);
        }
        let offset = index.checked_sub(self.base_index + 1)?;
        self.entries
            .get(usize::try_from(offset).ok()?)
            .map(|entry| entry.term)
    }
}

/// Chooses the newest snapshot that matches the log. A snapshot that was received, but not recorded in the log before a
/// crash, is removed: the leader sends it again.
///
/// # Errors
/// [`ReplicaError::Contradiction`] if the log relies on a snapshot that isn't there, or on another one.
pub fn recover<V: Volume>(
    contents: LogContents,
    snapshots: &mut Snapshots<V>,
) -> Result<Recovered, ReplicaError> {
    let LogContents {
        hard_state,
        configuration,
        base_index,
        base_term,
        snapshot: relied,
        entries,
    } = contents;
    let mut recovered = Recovered {
        hard_state,
        configuration,
        snapshot: None,
        base_index,
        base_term,
        entries,
    };
    for metadata in snapshots.list().to_vec() {
        match recovered.term(metadata.index) {
            Some(term) if term == metadata.term => recovered.snapshot = Some(metadata),
            Some(term) if metadata.index <= recovered.hard_state.commit => {
                let reason = "a snapshot and the log disagree on the term of a committed entry";
                return Err(ReplicaError::Contradiction {
                    reason,
                    left: metadata.term,
                    right: term,
                });
            }
            None if metadata.index < base_index => {}
            Some(_) | None => snapshots.discard(&metadata)?,
        }
    }
    let newest = recovered
        .snapshot
        .as_ref()
        .map_or(0, |snapshot| snapshot.index);
    let relied = relied.map_or(0, |snapshot| snapshot.index);
    if newest < base_index.max(relied) {
        let reason = "the log relies on a snapshot that is missing";
        return Err(ReplicaError::Contradiction {
            reason,
            left: relied,
            right: newest,
        });
    }
    // The commit index is written lazily; what a snapshot covers was committed.
    recovered.hard_state.commit = recovered.hard_state.commit.max(newest);
    if let Some(members) = recovered
        .snapshot
        .as_ref()
        .and_then(|snapshot| snapshot.configuration.clone())
    {
        recovered.configuration = members;
    }
    Ok(recovered)
}
