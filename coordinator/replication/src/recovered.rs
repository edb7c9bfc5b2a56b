//! Recovery at start: the log and the snapshots, checked against each other.

use bytes::Bytes;
use proto::{
    internal::{Configuration, HardState, LogEntry, MembersChange, SnapshotMetadata},
    v1::Member,
};

use crate::{
    LogContents, ReplicaError, Snapshots, Volume,
    error::contradiction,
    replica::{ADD_VOTER, MEMBERS_ENTRY, NORMAL_ENTRY, REMOVE_MEMBER},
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
        self.entries
            .iter()
            .filter(move |entry| entry.index > index && is_proposal(entry))
            .map(|entry| (entry.index, &entry.data))
    }

    /// The members and the voters' ids after the committed changes in the log, which `configuration` doesn't include.
    /// A disk that replaces another one has the same name, and is listed behind it.
    pub fn newest_members(&self) -> (Vec<Member>, Vec<u64>) {
        let mut configuration = self.configuration.clone();
        let snapshot_index = self.snapshot_index();

        for entry in &self.entries {
            let is_committed = entry.index <= self.hard_state.commit;
            let is_in_snapshot = entry.index <= snapshot_index;
            if entry.kind != MEMBERS_ENTRY || !is_committed || is_in_snapshot {
                continue;
            }
            if let Ok(change) = MembersChange::decode(&*entry.data) {
                update_members_and_voters(&mut configuration, &change);
            }
        }

        (configuration.members, configuration.voters)
    }

    /// The term of an entry in the log, or of its base.
    pub fn term(&self, index: u64) -> Option<u64> {
        if index == self.base_index {
            return Some(self.base_term);
        }

        let offset = index.checked_sub(self.base_index + 1)?;
        let entry = self.entries.get(usize::try_from(offset).ok()?)?;
        Some(entry.term)
    }

    /// The last index that the state machine has applied at the start.
    pub(crate) fn applied_index(&self) -> u64 {
        self.snapshot
            .as_ref()
            .map_or(self.base_index, |snapshot| snapshot.index)
    }

    /// The snapshot's index; 0 if there is none.
    fn snapshot_index(&self) -> u64 {
        self.snapshot.as_ref().map_or(0, |snapshot| snapshot.index)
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
    let recorded_index = contents.snapshot.map_or(0, |snapshot| snapshot.index);
    let mut recovered = Recovered {
        hard_state: contents.hard_state,
        configuration: contents.configuration,
        snapshot: None,
        base_index: contents.base_index,
        base_term: contents.base_term,
        entries: contents.entries,
    };

    recovered.snapshot = choose_snapshot(&recovered, snapshots)?;
    let snapshot_index = recovered.snapshot_index();
    let required_index = recovered.base_index.max(recorded_index);
    if snapshot_index < required_index {
        let reason = "the log relies on a snapshot that is missing";
        return Err(contradiction(reason, recorded_index, snapshot_index));
    }

    // The commit index is written lazily; what a snapshot covers was committed.
    recovered.hard_state.commit = recovered.hard_state.commit.max(snapshot_index);
    if let Some(snapshot) = &recovered.snapshot
        && let Some(configuration) = &snapshot.configuration
    {
        recovered.configuration = configuration.clone();
    }
    Ok(recovered)
}

/// The newest snapshot whose last entry is in the log or is its base. Discards those that the log never recorded.
fn choose_snapshot<V: Volume>(
    recovered: &Recovered,
    snapshots: &mut Snapshots<V>,
) -> Result<Option<SnapshotMetadata>, ReplicaError> {
    let mut newest = None;
    for metadata in snapshots.list().to_vec() {
        if metadata.index < recovered.base_index {
            // The log no longer reaches back to this snapshot, which is left for pruning.
            continue;
        }

        let is_committed = metadata.index <= recovered.hard_state.commit;
        match recovered.term(metadata.index) {
            Some(log_term) if log_term == metadata.term => newest = Some(metadata),
            Some(log_term) if is_committed => {
                let reason = "a snapshot and the log disagree on the term of a committed entry";
                return Err(contradiction(reason, metadata.term, log_term));
            }
            Some(_) | None => snapshots.discard(&metadata)?,
        }
    }
    Ok(newest)
}

/// Whether an entry holds a proposal, not a change of members or the empty first entry of a term.
fn is_proposal(entry: &LogEntry) -> bool {
    entry.kind == NORMAL_ENTRY && !entry.data.is_empty()
}

/// Applies a change to a configuration's `members` and `voters`, and to none of its other fields.
fn update_members_and_voters(configuration: &mut Configuration, change: &MembersChange) {
    let Configuration {
        members, voters, ..
    } = configuration;

    // An empty context decodes to a member with id 0.
    if let Ok(newcomer) = Member::decode(&*change.context)
        && newcomer.id != 0
    {
        members.retain(|member| member.id != newcomer.id);
        members.push(newcomer);
    }

    for member_change in &change.changes {
        let id = member_change.member;
        voters.retain(|voter| *voter != id);
        match member_change.kind {
            ADD_VOTER => voters.push(id),
            REMOVE_MEMBER => members.retain(|member| member.id != id),
            _ => {}
        }
    }
}
