//! The write-ahead log: one file of records after another, for one group.
//!
//! A record carries the highest sequence that was synced when it was written. That distinguishes a torn tail (never
//! acknowledged, so it may be cut) from damage to acknowledged data (which stops the replica). Each segment begins with
//! the log's whole state except its entries, so that old segments can be deleted.

use proto::internal::{Configuration, HardState, LogEntry, LogState, LogWrite, SnapshotMetadata};

use self::format::{Header, RecordKind};
use crate::{
    Compaction, ReplicaError, Volume, Write,
    volume::{failed, sync_failed},
};

mod format;
mod recovery;
#[cfg(test)]
mod tests;

/// The cluster and member that a log belongs to, written in the header of every segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The cluster's id, at most 64 bytes.
    pub cluster_id: String,
    /// The member's id.
    pub member_id: u64,
}

/// The settings for splitting a log into segment files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogSettings {
    /// A segment that would grow beyond this ends; one record may be larger.
    pub segment_bytes: u64,
}

impl Default for LogSettings {
    fn default() -> LogSettings {
        LogSettings {
            segment_bytes: 64 << 20,
        }
    }
}

/// The contents of a log when it was opened.
#[derive(Clone, Debug, PartialEq)]
pub struct LogContents {
    /// Term, vote and commit.
    pub hard_state: HardState,
    /// The membership, as of the base.
    pub configuration: Configuration,
    /// The last entry that is no longer in the log; 0 if it is complete.
    pub base_index: u64,
    /// The term of the entry at `base_index`.
    pub base_term: u64,
    /// The newest snapshot that the log relies on.
    pub snapshot: Option<SnapshotMetadata>,
    /// All entries after the base.
    pub entries: Vec<LogEntry>,
}

/// The write-ahead log on a volume. After a failed write or sync it refuses all further writes.
#[derive(Debug)]
pub struct Log<V> {
    volume: V,
    owner: Owner,
    settings: LogSettings,
    state: LogState,
    /// The segments, oldest first; the last one is being written.
    segments: Vec<Segment>,
    next_sequence: u64,
    synced_sequence: u64,
    /// The newest record that isn't a mark.
    content_sequence: u64,
    /// The highest sequence that some record says was synced.
    marked_sequence: u64,
    poisoned: bool,
}

#[derive(Clone, Copy, Debug)]
struct Segment {
    number: u64,
    length: u64,
    /// The highest index of any entry in the segment.
    last_index: u64,
}

impl<V: Volume> Log<V> {
    /// Makes an empty log for a member of `configuration`, in place of whatever unfinished one is there. Durable when
    /// it returns.
    pub fn create(
        volume: V,
        owner: &Owner,
        configuration: &Configuration,
    ) -> Result<V, ReplicaError> {
        // The term starts at 1, because raft-rs can't send a rejection of a vote in term 0.
        let hard_state = HardState {
            term: 1,
            vote: 0,
            commit: 0,
        };
        let state = LogState {
            hard_state: Some(hard_state),
            configuration: Some(configuration.clone()),
            ..LogState::default()
        };
        Self::create_with(volume, owner, state)
    }

    /// Like [`Log::create`], for a member that joins later: the log starts after a snapshot that is already stored.
    pub fn create_behind(
        volume: V,
        owner: &Owner,
        snapshot: &SnapshotMetadata,
    ) -> Result<V, ReplicaError> {
        let state = LogState {
            hard_state: Some(HardState {
                term: snapshot.term,
                vote: 0,
                commit: snapshot.index,
            }),
            base_index: snapshot.index,
            base_term: snapshot.term,
            configuration: snapshot.configuration.clone(),
            snapshot: Some(snapshot.clone()),
        };
        Self::create_with(volume, owner, state)
    }

    fn create_with(mut volume: V, owner: &Owner, state: LogState) -> Result<V, ReplicaError> {
        for name in volume.names().map_err(failed("list", volume.path("")))? {
            volume
                .remove(&name)
                .map_err(failed("remove", volume.path(&name)))?;
        }

        let mut log = Log {
            volume,
            owner: owner.clone(),
            settings: LogSettings::default(),
            state,
            segments: Vec::new(),
            next_sequence: 1,
            synced_sequence: 0,
            content_sequence: 0,
            marked_sequence: 0,
            poisoned: false,
        };
        log.begin_segment(1)?;
        log.sync()?;
        Ok(log.volume)
    }

    /// Opens a log: syncs it, drops the page cache, and reads all of it. A torn tail is cut; whatever was synced is
    /// there or it fails.
    ///
    /// # Errors
    /// [`ReplicaError::Wiped`] if there is none, [`ReplicaError::Corrupt`] and [`ReplicaError::Contradiction`] if it can't be
    /// trusted.
    pub fn open(
        volume: V,
        owner: &Owner,
        settings: LogSettings,
    ) -> Result<(Log<V>, LogContents), ReplicaError> {
        recovery::open(volume, owner, settings)
    }

    /// Appends one step's write; durable after the next [`Log::sync`].
    pub fn append(&mut self, write: &Write) -> Result<(), ReplicaError> {
        self.refuse_if_poisoned()?;

        let content = LogWrite {
            hard_state: write.hard_state,
            entries: write.entries.clone(),
            snapshot: write.snapshot.clone(),
        };
        let payload = content.encode_to_vec();

        let current = self.current_segment();
        let new_length = current.length + format::record_length(payload.len());
        if new_length > self.settings.segment_bytes {
            self.sync()?;
            self.begin_segment(current.number + 1)?;
        }

        if let Some(hard_state) = write.hard_state {
            self.state.hard_state = Some(hard_state);
        }
        if let Some(snapshot) = &write.snapshot {
            rebase_on_snapshot(&mut self.state, snapshot.clone());
        }
        self.write_record(RecordKind::Write, &payload)?;

        if let Some(last_entry) = write.entries.last() {
            let segment = self.current_segment_mut();
            segment.last_index = segment.last_index.max(last_entry.index);
        }
        Ok(())
    }

    /// Makes everything appended so far durable.
    ///
    /// # Errors
    /// After [`ReplicaError::Sync`] the process has to end: a second sync would say that all is well.
    pub fn sync(&mut self) -> Result<(), ReplicaError> {
        self.refuse_if_poisoned()?;

        let name = format::segment_name(self.current_segment().number);
        if let Err(error) = self.volume.sync(&name) {
            self.poisoned = true;
            return Err(sync_failed(self.volume.path(&name))(error));
        }

        self.synced_sequence = self.next_sequence - 1;
        Ok(())
    }

    /// Appends a mark which says that all earlier records were synced, so that damage to the last record can't pass for
    /// a torn tail. The mark itself is not synced. Call this after about 100 ms without a write.
    pub fn idle(&mut self) -> Result<(), ReplicaError> {
        self.refuse_if_poisoned()?;

        let is_synced = self.content_sequence <= self.synced_sequence;
        let is_marked = self.content_sequence <= self.marked_sequence;
        if is_synced && !is_marked {
            self.write_record(RecordKind::Mark, &[])?;
        }
        Ok(())
    }

    /// Drops entries that a durable snapshot covers, and removes the segments that hold nothing else.
    pub fn compact(&mut self, compaction: &Compaction) -> Result<(), ReplicaError> {
        self.refuse_if_poisoned()?;

        let state = &mut self.state;
        if compaction.base_index > state.base_index {
            state.base_index = compaction.base_index;
            state.base_term = compaction.base_term;
        }
        let snapshot_index = state.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        if compaction.snapshot.index > snapshot_index {
            state.snapshot = Some(compaction.snapshot.clone());
        }

        self.write_state()?;
        self.sync()?;
        self.remove_compacted_segments()
    }

    /// Returns the volume without syncing, to simulate a crash.
    pub fn into_volume(self) -> V {
        self.volume
    }

    /// The volume, for injecting faults.
    pub fn volume_mut(&mut self) -> &mut V {
        &mut self.volume
    }

    /// The log's size on the disk, in bytes.
    pub fn size(&self) -> u64 {
        self.segments.iter().map(|segment| segment.length).sum()
    }

    fn refuse_if_poisoned(&self) -> Result<(), ReplicaError> {
        if self.poisoned {
            Err(ReplicaError::Poisoned {
                path: self.volume.path(""),
            })
        } else {
            Ok(())
        }
    }

    fn current_segment(&self) -> Segment {
        *self
            .segments
            .last()
            .expect("a log is always in some segment")
    }

    fn current_segment_mut(&mut self) -> &mut Segment {
        self.segments
            .last_mut()
            .expect("a log is always in some segment")
    }

    /// Starts a segment, whose first record is the log's state.
    fn begin_segment(&mut self, number: u64) -> Result<(), ReplicaError> {
        let header = Header {
            number,
            first_sequence: self.next_sequence,
            owner: self.owner.clone(),
        };
        if let Err(error) = self.create_segment_file(&header) {
            self.poisoned = true;
            return Err(error);
        }

        self.segments.push(Segment {
            number,
            length: format::HEADER_BYTES as u64,
            last_index: 0,
        });
        self.write_state()
    }

    /// Creates a file that holds only this header, and makes its bytes and its name durable.
    fn create_segment_file(&mut self, header: &Header) -> Result<(), ReplicaError> {
        let volume = &mut self.volume;
        let name = format::segment_name(header.number);
        let path = volume.path(&name);

        volume
            .create(&name)
            .map_err(failed("create", path.clone()))?;
        volume
            .append(&name, &header.encode())
            .map_err(failed("write", path.clone()))?;

        volume.sync(&name).map_err(sync_failed(path))?;
        volume
            .sync_directory()
            .map_err(sync_failed(volume.path("")))
    }

    fn write_state(&mut self) -> Result<(), ReplicaError> {
        let payload = self.state.encode_to_vec();
        self.write_record(RecordKind::State, &payload)
    }

    fn write_record(&mut self, kind: RecordKind, payload: &[u8]) -> Result<(), ReplicaError> {
        let current = self.current_segment();
        let sequence = self.next_sequence;
        let record = format::encode_record(
            current.number,
            sequence,
            self.synced_sequence,
            kind,
            payload,
        );

        let name = format::segment_name(current.number);
        if let Err(error) = self.volume.append(&name, &record) {
            // Part of the record may be in the file, so a record appended after it would look like corruption.
            self.poisoned = true;
            return Err(failed("write", self.volume.path(&name))(error));
        }

        self.next_sequence += 1;
        self.marked_sequence = self.synced_sequence;
        if kind != RecordKind::Mark {
            self.content_sequence = sequence;
        }
        self.current_segment_mut().length += record.len() as u64;
        Ok(())
    }

    /// Removes the oldest segments for as long as they hold no entry after the base. The current segment always stays.
    fn remove_compacted_segments(&mut self) -> Result<(), ReplicaError> {
        let closed_segments = &self.segments[..self.segments.len() - 1];
        let compacted_count = closed_segments
            .iter()
            .take_while(|segment| segment.last_index <= self.state.base_index)
            .count();
        if compacted_count == 0 {
            return Ok(());
        }

        for segment in self.segments.drain(..compacted_count) {
            let name = format::segment_name(segment.number);
            self.volume
                .remove(&name)
                .map_err(failed("remove", self.volume.path(&name)))?;
        }

        if let Err(error) = self.volume.sync_directory() {
            self.poisoned = true;
            return Err(sync_failed(self.volume.path(""))(error));
        }
        Ok(())
    }
}

/// Makes the log start after a snapshot that was received from a leader.
fn rebase_on_snapshot(state: &mut LogState, snapshot: SnapshotMetadata) {
    state.base_index = snapshot.index;
    state.base_term = snapshot.term;
    state.configuration = snapshot.configuration.clone();
    state.snapshot = Some(snapshot);
}
