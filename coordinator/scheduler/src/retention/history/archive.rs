//! Reading segments, and looking at what is in them.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;
use proto::internal::{HistoryHeader, HistoryPiece, StateTasks, history_piece::Piece};

use crate::{
    SnapshotError, State,
    job::{Chunk, Job, Jobs, Outputs, Tombstone},
    limits,
    retention::memory::footprint,
    snapshot::{add_chunk, read_chunk, read_job, read_published, read_settings},
};

/// The part of a job to read from the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// Only the job's own record.
    Record,
    /// The record and all tasks.
    Tasks,
}

/// A segment that was read.
#[derive(Debug, Clone)]
pub struct Archive {
    number: u32,
    bytes: usize,
    /// The memory of the jobs' settings.
    settings_bytes: u64,
    /// Jobs that begin in it, whole or in part.
    jobs: BTreeMap<u64, Arc<Job>>,
    /// The continuation of the job that an earlier segment began.
    more: Option<(u64, JobContinuation)>,
}

#[derive(Debug, Clone, Default)]
struct JobContinuation {
    chunks: Vec<(u32, Arc<Chunk>)>,
    outputs: Outputs,
}

impl Archive {
    /// Decodes a segment. The caller must have verified its checksum.
    pub fn read(number: u32, data: &Bytes) -> Result<Self, SnapshotError> {
        let mut archive = Self {
            number,
            bytes: data.len(),
            settings_bytes: 0,
            jobs: BTreeMap::new(),
            more: None,
        };
        let mut rest = data.clone();
        let mut headed = false;
        while !rest.is_empty() {
            let length = prost::decode_length_delimiter(&mut rest)
                .ok()
                .filter(|length| *length <= rest.len());
            let piece = length.and_then(|length| HistoryPiece::decode(rest.split_to(length)).ok());
            let piece = piece.ok_or(SnapshotError("not a segment"))?;
            match piece.piece.ok_or(SnapshotError("an empty piece"))? {
                Piece::Header(header) if header.number == number => headed = true,
                Piece::Header(_) => return Err(SnapshotError("another segment")),
                Piece::Jobs(_) | Piece::Tasks(_) if !headed => {
                    return Err(SnapshotError("the header isn't the first piece"));
                }
                Piece::Jobs(piece) => {
                    let jobs = piece.jobs.unwrap_or_default();
                    let settings = jobs
                        .terms
                        .iter()
                        .map(|terms| Ok(Arc::new(read_settings(terms)?)));
                    let settings = settings.collect::<Result<Vec<_>, SnapshotError>>()?;
                    archive.settings_bytes += settings
                        .iter()
                        .map(|settings| footprint::of_settings(settings))
                        .sum::<u64>();
                    for (id, job) in piece.ids.into_iter().zip(jobs.jobs) {
                        let settings = settings
                            .get(job.terms as usize)
                            .ok_or(SnapshotError("a job without terms"))?
                            .clone();
                        archive.jobs.insert(id, Arc::new(read_job(job, settings)?));
                    }
                }
                Piece::Tasks(tasks) => archive.tasks(tasks)?,
            }
        }
        if headed {
            Ok(archive)
        } else {
            Err(SnapshotError("not a segment"))
        }
    }

    fn tasks(&mut self, piece: StateTasks) -> Result<(), SnapshotError> {
        let mut more = JobContinuation::default();
        for chunk in piece.chunks {
            more.chunks
                .push((chunk.number, Arc::new(read_chunk(chunk)?)));
        }
        for output in piece.outputs {
            let (ordinal, published) = read_published(output)?;
            more.outputs.insert(ordinal, published);
        }
        match self.jobs.get_mut(&piece.job) {
            Some(job) => more.add_to(Arc::make_mut(job)),
            None if self.more.is_none() => {
                self.more = Some((piece.job, more));
                Ok(())
            }
            None => Err(SnapshotError("tasks without a job")),
        }
    }

    /// The segment's number, from 1.
    pub fn number(&self) -> u32 {
        self.number
    }

    /// A job that begins in the segment.
    pub(crate) fn job(&self, id: u64) -> Option<&Arc<Job>> {
        self.jobs.get(&id)
    }

    /// The archive's approximate size in memory.
    pub fn bytes(&self) -> usize {
        let jobs: u64 = self.jobs.values().map(|job| footprint::of_job(job)).sum();
        let continued = if self.more.is_some() {
            self.bytes + self.bytes / 4
        } else {
            0
        };
        (self.settings_bytes + jobs) as usize + continued
    }
}

impl JobContinuation {
    /// Adds the tasks to their job. They stay shared, so that many reads of one job take its memory once.
    fn add_to(&self, job: &mut Job) -> Result<(), SnapshotError> {
        for (number, chunk) in &self.chunks {
            add_chunk(&mut job.tasks, *number, chunk.clone())?;
        }
        if !self.outputs.is_empty() {
            job.extra_mut().outputs.extend(&self.outputs);
        }
        Ok(())
    }
}

impl Tombstone {
    /// The segments that hold the job: all of it, or its record without its tasks.
    pub fn segments_for(&self, detail: Detail) -> Range<u32> {
        let count = match detail {
            Detail::Record => 1,
            Detail::Tasks => self.segments,
        };
        self.first_segment..self.first_segment + count
    }
}

impl State {
    /// Replaces a lost segment by an empty one, and returns the new bytes. Jobs that had left into it can't be shown
    /// any more; the others are written again. This bypasses the log, so the state must not be under replication.
    pub fn lose_segment(&mut self, number: u32) -> Bytes {
        let header = HistoryHeader {
            rules_version: self.rules,
            number,
        };
        let mut data = Vec::new();
        super::cut::append_piece(Piece::Header(header), &mut data);
        let written = self
            .history
            .cuts
            .iter()
            .filter(|(_, cut)| (cut.first_segment..=cut.last_segment()).contains(&number));
        let part = self
            .history
            .part
            .filter(|part| part.first_segment <= number);
        let jobs: Vec<u64> = written
            .map(|(id, _)| *id)
            .chain(part.map(|part| part.job))
            .collect();
        for id in jobs {
            self.history.void(
                id,
                self.jobs.get(id).expect("a job that was written is there"),
            );
            self.weigh_for_history(id);
        }
        let segment = &mut self.history.segments[number as usize - 1];
        (segment.bytes, segment.jobs) = (data.len() as u32, 0);
        segment.checksum = *blake3::hash(&data).as_bytes();
        data.into()
    }

    /// The outcome and location of a job that is in the history.
    pub fn gone(&self, job: u64) -> Option<Tombstone> {
        self.jobs.gone(job)
    }

    /// The segments that hold a job that has left: all of it, or its record without its tasks.
    pub fn segments_of(&self, job: u64, detail: Detail) -> Range<u32> {
        self.jobs
            .gone(job)
            .map_or(0..0, |gone| gone.segments_for(detail))
    }

    /// At most `most` segments that hold the records of jobs with ids from `from` downwards.
    pub fn segments_below(&self, from: u64, most: usize) -> BTreeSet<u32> {
        let mut segments = BTreeSet::new();
        for id in (1..=from).rev().take(limits::LIST_SCAN) {
            let Some(gone) = self.jobs.gone(id) else {
                continue;
            };
            if segments.len() == most && !segments.contains(&gone.first_segment) {
                break;
            }
            segments.insert(gone.first_segment);
        }
        segments
    }

    /// A state that holds only one job from the history. It can be kept for long, unlike a clone of the whole state,
    /// which would pin all its memory. `None` if these segments don't hold what is asked for.
    pub fn brought(
        &self,
        job: u64,
        archives: &[Arc<Archive>],
        detail: Detail,
    ) -> Result<Option<Self>, SnapshotError> {
        match self.jobs.gone(job) {
            Some(gone) => self.brought_from(job, gone, archives, detail),
            None => Ok(None),
        }
    }

    /// Like [`Self::brought`], for a job at a known location, which may have been removed since.
    pub fn brought_from(
        &self,
        job: u64,
        gone: Tombstone,
        archives: &[Arc<Archive>],
        detail: Detail,
    ) -> Result<Option<Self>, SnapshotError> {
        let record = read_from(archives, job, gone, detail)?;
        Ok(record.map(|record| self.holding_only(job, record)))
    }

    /// A state that has only this job, and what its views need.
    pub(crate) fn holding_only(&self, id: u64, job: Arc<Job>) -> Self {
        Self {
            // The job's attempts name their workers by session id; this table only grows, so it covers them.
            sessions: self.sessions.with_names_only(),
            // The pools know the currency of the job's cost.
            pools: self.pools.clone(),
            jobs: Jobs::alone(id, job),
            ..Self::new()
        }
    }

    /// A clone of this state with the jobs of these segments restored, only for reading: the indexes don't have them.
    /// With [`Detail::Tasks`], a job that spans several segments is restored only if all of them are given.
    pub fn with_archives(
        &self,
        archives: &[Arc<Archive>],
        detail: Detail,
    ) -> Result<Self, SnapshotError> {
        let mut state = self.clone();
        for job in archives.iter().flat_map(|archive| archive.jobs.keys()) {
            if let Some(gone) = self.jobs.gone(*job)
                && let Some(record) = read_from(archives, *job, gone, detail)?
            {
                state.jobs.put_back(*job, record);
            }
        }
        Ok(state)
    }
}

fn read_from(
    archives: &[Arc<Archive>],
    id: u64,
    gone: Tombstone,
    detail: Detail,
) -> Result<Option<Arc<Job>>, SnapshotError> {
    // Other segments may hold stale copies of a job that was retried after it was written.
    let first = archives
        .iter()
        .find(|archive| archive.number == gone.first_segment);
    let Some(job) = first.and_then(|archive| archive.jobs.get(&id)) else {
        return Ok(None);
    };
    if gone.segments == 1 || detail == Detail::Record {
        return Ok(Some(job.clone()));
    }
    let mut whole = Job::clone(job);
    let numbers = gone.first_segment + 1..gone.first_segment + gone.segments;
    let mut found = 0;
    for more in archives
        .iter()
        .filter(|more| numbers.contains(&more.number))
    {
        let Some((_, more)) = more.more.as_ref().filter(|(of, _)| *of == id) else {
            continue;
        };
        more.add_to(&mut whole)?;
        found += 1;
    }
    Ok((found == gone.segments - 1).then(|| Arc::new(whole)))
}
