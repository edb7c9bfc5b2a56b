//! Reads a log back: a torn tail may be cut, but every synced record must be intact.

use std::{collections::BTreeMap, path::PathBuf};

use proto::internal::{LogEntry, LogState, LogWrite};

use super::{
    Log, LogContents, LogSettings, Owner, Segment,
    format::{self, Header, Record, RecordKind},
    rebase_on_snapshot,
};
use crate::{
    ReplicaError, Volume,
    error::{contradiction, corrupt},
    position::LogPosition,
    volume::{failed, read_whole, settle, sync_failed},
};

const UNREADABLE_RECORD: &str = "a record is whole but can't be read";

pub(super) fn open<V: Volume>(
    mut volume: V,
    owner: &Owner,
    settings: LogSettings,
) -> Result<(Log<V>, LogContents), ReplicaError> {
    let names = settle(&mut volume)?;
    let numbers: Vec<u64> = names
        .iter()
        .filter_map(|name| format::segment_number(name))
        .collect();
    let headers = read_headers(&mut volume, owner, &numbers)?;
    let Some(newest_header) = headers.last() else {
        return Err(ReplicaError::Wiped {
            path: volume.path(""),
        });
    };

    let mut replay = Replay::starting_at(headers[0].first_sequence);
    let mut segments = Vec::new();
    for (header, next_header) in headers.iter().zip(&headers[1..]) {
        let reader = SegmentReader::open(&volume, header, &mut replay)?;
        segments.push(reader.replay_closed(next_header.first_sequence)?);
    }
    let newest = SegmentReader::open(&volume, newest_header, &mut replay)?.replay_newest()?;
    segments.push(newest.segment);

    let next_sequence = replay.next_sequence;
    let (state, contents) = replay.finish()?;
    let mut log = Log {
        volume,
        owner: owner.clone(),
        settings,
        state,
        segments,
        next_sequence,
        synced_sequence: next_sequence - 1,
        content_sequence: next_sequence - 1,
        marked_sequence: 0,
        poisoned: false,
    };

    if !newest.is_appendable {
        // Leftover bytes of a torn tail could pass for records of this segment; a new segment has a new checksum seed.
        log.begin_segment(newest_header.number + 1)?;
        log.sync()?;
    }
    Ok((log, contents))
}

/// Reads and checks the headers of these segments. Removes the last segment if a crash interrupted its creation.
fn read_headers<V: Volume>(
    volume: &mut V,
    owner: &Owner,
    numbers: &[u64],
) -> Result<Vec<Header>, ReplicaError> {
    let mut headers = Vec::new();
    for (position, &number) in numbers.iter().enumerate() {
        let name = format::segment_name(number);
        let path = volume.path(&name);
        let is_first = position == 0;
        let is_last = position + 1 == numbers.len();
        if !is_first && number != numbers[position - 1] + 1 {
            return Err(corrupt(path, 0, "the segment before this one is missing"));
        }

        let bytes = read_whole(volume, &name)?;
        let Some(header) = Header::decode(&bytes) else {
            // A header is synced before the first record, so a segment without records may never have had one.
            let is_unfinished = is_last && !is_first && !has_any_record(number, &bytes);
            if !is_unfinished {
                return Err(corrupt(path, 0, "the head is damaged"));
            }
            remove_durably(volume, &name)?;
            break;
        };

        if header.owner != *owner {
            return Err(corrupt(path, 0, "it belongs to another member or cluster"));
        }
        if header.number != number {
            return Err(corrupt(path, 0, "it has the name of another segment"));
        }
        headers.push(header);
    }
    Ok(headers)
}

fn remove_durably<V: Volume>(volume: &mut V, name: &str) -> Result<(), ReplicaError> {
    volume
        .remove(name)
        .map_err(failed("remove", volume.path(name)))?;
    volume
        .sync_directory()
        .map_err(sync_failed(volume.path("")))
}

/// Feeds the records of one segment to a [`Replay`].
struct SegmentReader<'a> {
    replay: &'a mut Replay,
    number: u64,
    path: PathBuf,
    bytes: Vec<u8>,
    /// The offset of the next record.
    offset: usize,
    /// The highest index of any entry read so far.
    last_index: u64,
}

/// The segment that was being written when the log was last in use.
struct NewestSegment {
    segment: Segment,
    /// Whether it has its first record and no torn tail, so that the log can continue in it.
    is_appendable: bool,
}

impl<'a> SegmentReader<'a> {
    /// Loads a segment, which must begin with the sequence that the replay expects.
    fn open<V: Volume>(
        volume: &V,
        header: &Header,
        replay: &'a mut Replay,
    ) -> Result<SegmentReader<'a>, ReplicaError> {
        let name = format::segment_name(header.number);
        let path = volume.path(&name);
        let bytes = read_whole(volume, &name)?;

        if header.first_sequence != replay.next_sequence {
            let offset = format::HEADER_FIRST_SEQUENCE.start as u64;
            return Err(corrupt(
                path,
                offset,
                "the segment doesn't go on where the one before ended",
            ));
        }

        Ok(SegmentReader {
            replay,
            number: header.number,
            path,
            bytes,
            offset: format::HEADER_BYTES,
            last_index: 0,
        })
    }

    /// Replays a segment whose successor begins with `end_sequence`. All records before that sequence must be intact;
    /// any later ones were discarded when the successor began.
    fn replay_closed(mut self, end_sequence: u64) -> Result<Segment, ReplicaError> {
        while self.replay.next_sequence < end_sequence {
            let found = self.replay_next_record()?;
            if !found {
                return Err(self.corrupt_here("a record is damaged or missing"));
            }
        }
        Ok(self.segment())
    }

    /// Replays the newest segment, up to its end or to a torn tail that was never synced.
    fn replay_newest(mut self) -> Result<NewestSegment, ReplicaError> {
        while self.replay_next_record()? {}

        let has_torn_tail = self.offset != self.bytes.len();
        if has_torn_tail && self.was_next_record_synced() {
            return Err(self.corrupt_here("a record is damaged that had been synced"));
        }

        // A segment with only a header lacks its initial state record: records appended to it would be unreadable
        // once the earlier segments are deleted.
        let has_records = self.offset > format::HEADER_BYTES;
        Ok(NewestSegment {
            segment: self.segment(),
            is_appendable: has_records && !has_torn_tail,
        })
    }

    /// Replays the record at the offset and moves past it; `false` if the expected record is missing or damaged.
    fn replay_next_record(&mut self) -> Result<bool, ReplicaError> {
        let Some(record) = format::decode_record(self.number, &self.bytes, self.offset) else {
            return Ok(false);
        };
        let is_expected =
            record.sequence == self.replay.next_sequence && record.synced < record.sequence;
        if !is_expected {
            return Ok(false);
        }

        let last_index = self
            .replay
            .apply(&record)
            .map_err(|reason| self.corrupt_here(reason))?;
        self.last_index = self.last_index.max(last_index);
        self.offset = record.end;
        Ok(true)
    }

    /// Whether a record further on shows that the record expected at the offset had been synced.
    fn was_next_record_synced(&self) -> bool {
        let mut later_records =
            records_from(self.number, &self.bytes, self.offset + format::ALIGNMENT);
        later_records.any(|record| record.synced >= self.replay.next_sequence)
    }

    fn segment(&self) -> Segment {
        Segment {
            number: self.number,
            length: self.bytes.len() as u64,
            last_index: self.last_index,
        }
    }

    fn corrupt_here(&self, reason: &'static str) -> ReplicaError {
        corrupt(self.path.clone(), self.offset as u64, reason)
    }
}

fn has_any_record(segment: u64, bytes: &[u8]) -> bool {
    records_from(segment, bytes, 0).next().is_some()
}

/// All valid records at aligned offsets from `from` on.
fn records_from(segment: u64, bytes: &[u8], from: usize) -> impl Iterator<Item = Record<'_>> {
    let first_offset = from.next_multiple_of(format::ALIGNMENT);
    (first_offset..bytes.len())
        .step_by(format::ALIGNMENT)
        .filter_map(move |offset| format::decode_record(segment, bytes, offset))
}

/// The log's state and entries, rebuilt record by record.
struct Replay {
    /// The sequence that the next record must have.
    next_sequence: u64,
    state: Option<LogState>,
    entries: BTreeMap<u64, LogEntry>,
}

impl Replay {
    fn starting_at(first_sequence: u64) -> Replay {
        Replay {
            next_sequence: first_sequence,
            state: None,
            entries: BTreeMap::new(),
        }
    }

    /// Applies the next record. Returns the index of its last entry (0 if it has none), or why the record is corrupt.
    fn apply(&mut self, record: &Record<'_>) -> Result<u64, &'static str> {
        self.next_sequence += 1;

        match record.kind {
            RecordKind::Mark => Ok(0),
            RecordKind::State => {
                let state = LogState::decode(record.payload).map_err(|_| UNREADABLE_RECORD)?;
                self.entries = self.entries.split_off(&(state.base_index + 1));
                self.state = Some(state);
                Ok(0)
            }
            RecordKind::Write => {
                let write = LogWrite::decode(record.payload).map_err(|_| UNREADABLE_RECORD)?;
                let last_index = write.entries.last().map_or(0, |entry| entry.index);
                self.apply_write(write)?;
                Ok(last_index)
            }
        }
    }

    fn apply_write(&mut self, write: LogWrite) -> Result<(), &'static str> {
        let Some(state) = &mut self.state else {
            return Err("a segment doesn't begin with the log's state");
        };

        if let Some(hard_state) = write.hard_state {
            state.hard_state = Some(hard_state);
        }
        if let Some(snapshot) = write.snapshot {
            self.entries.clear();
            rebase_on_snapshot(state, snapshot);
        }

        // The new entries replace all entries from their first index on.
        if let Some(first) = write.entries.first() {
            self.entries.split_off(&first.index);
        }
        // Gaps are checked only at the end of the replay: a later compaction may cover entries whose predecessors were
        // in deleted segments.
        for entry in write.entries {
            self.entries.insert(entry.index, entry);
        }
        Ok(())
    }

    /// The log's state and contents after the last record, checked for contradictions.
    fn finish(self) -> Result<(LogState, LogContents), ReplicaError> {
        let Some(state) = self.state else {
            return Err(contradiction("the log holds no state", 0, 0));
        };

        let entries = self
            .entries
            .into_values()
            .filter(|entry| entry.index > state.base_index)
            .collect();
        let contents = LogContents {
            hard_state: state.hard_state.unwrap_or_default(),
            configuration: state.configuration.clone().unwrap_or_default(),
            base_index: state.base_index,
            base_term: state.base_term,
            snapshot: state.snapshot.clone(),
            entries,
        };

        check_contents(&contents)?;
        Ok((state, contents))
    }
}

/// Checks that the entries follow the base without a gap, that terms never fall, and that the hard state fits them.
fn check_contents(contents: &LogContents) -> Result<(), ReplicaError> {
    let mut last = LogPosition {
        index: contents.base_index,
        term: contents.base_term,
    };
    for entry in &contents.entries {
        if entry.index != last.index + 1 {
            return Err(contradiction("the log has a gap", last.index, entry.index));
        }
        if entry.term < last.term {
            return Err(contradiction("the log's terms fall", last.term, entry.term));
        }
        last = LogPosition::of_entry(entry);
    }

    let hard_state = contents.hard_state;
    if hard_state.commit > last.index {
        return Err(contradiction(
            "more is committed than the log holds",
            hard_state.commit,
            last.index,
        ));
    }
    if last.term > hard_state.term {
        return Err(contradiction(
            "the log is ahead of its term",
            last.term,
            hard_state.term,
        ));
    }
    Ok(())
}
