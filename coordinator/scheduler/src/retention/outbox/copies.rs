//! Copies of jobs, from which ends are sent that were still waiting when their job was retried or removed.
//!
//! A copy has only what a sender reads: the job's record without its command and environment, and the tasks whose ends wait.
//! It is dropped with the last of its ends.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use imbl::OrdMap;
use prost::Message;
use proto::{
    internal::{
        HistoryHeader, HistoryJobs, StateJobs, StateTasks, history_piece::Piece, state_jobs,
        state_outbox, state_tasks,
    },
    v1::{Destination, JobState},
};

use super::{NOTICE_BYTES, Outbox};
use crate::{
    Archive, Feature, State, Tombstone,
    job::{CHUNK, Job},
    limits,
    retention::history::append_piece,
    snapshot::{chunk_of, job_of},
};

/// The memory of a copy without its record.
const COPY_BYTES: u64 = 256;
/// The segment number in a copy's record. Those of the history begin at 1.
const NO_SEGMENT: u32 = 0;

/// A job as it was before a retry or its removal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobCopy(pub(super) state_outbox::JobCopy);

/// The copies of one outbox. Those of one job cover ranges of positions that don't overlap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Copies {
    /// By job and last position.
    by_end: OrdMap<(u64, u64), JobCopy>,
    /// Derived: the bytes of all copies.
    bytes: u64,
    /// Derived: the bytes of each owner's copies.
    shares: OrdMap<String, u64>,
}

/// The fields of a `JobSpec` that say where its webhook is, and who may use it. Decoding skips all others.
#[derive(Clone, PartialEq, Message)]
struct WebhookFields {
    #[prost(bytes = "vec", tag = "2")]
    queue: Vec<u8>,
    #[prost(bytes = "vec", tag = "36")]
    webhook: Vec<u8>,
    #[prost(bytes = "vec", optional, tag = "160")]
    parent: Option<Vec<u8>>,
    #[prost(bytes = "vec", tag = "190")]
    grant: Vec<u8>,
}

/// Consecutive waiting ends of one job's tasks, with the chunks that hold those tasks.
#[derive(Default)]
struct TaskEnds {
    first: u64,
    last: u64,
    chunks: BTreeMap<u32, state_tasks::Chunk>,
    bytes: u64,
}

/// The change for which a job is copied.
struct Occasion {
    job_id: u64,
    log_index: u64,
    /// The limit of one outbox's copies.
    most_bytes: u64,
}

impl JobCopy {
    /// The position of the last end that is read from this copy. No other copy of the outbox has the same.
    pub fn last_position(&self) -> u64 {
        self.0.last
    }

    /// The last entry before the job was changed.
    pub fn log_index(&self) -> u64 {
        self.0.log_index
    }

    /// The segments that still hold a job that was removed from the history. Such a copy has no record.
    pub fn archived(&self) -> Option<Tombstone> {
        (self.0.segments > 0).then_some(Tombstone {
            state: JobState::Unspecified,
            exit_code: None,
            first_segment: self.0.first_segment,
            segments: self.0.segments,
        })
    }

    pub(super) fn bytes(&self) -> u64 {
        COPY_BYTES + self.0.record.len() as u64
    }

    fn key(&self) -> (u64, u64) {
        (self.0.job, self.0.last)
    }
}

impl State {
    /// A state that holds only the job of a copy; `None` if the copy has no record.
    pub fn copied(&self, copy: &JobCopy) -> Option<Self> {
        let archive = Archive::read(NO_SEGMENT, &copy.0.record).ok()?;
        let job = archive.job(copy.0.job)?;
        Some(self.holding_only(copy.0.job, Arc::clone(job)))
    }

    /// Lets the waiting ends of a job outlast its retry or removal, as far as the outboxes have room for copies.
    pub(crate) fn copy_job_for_waiting_ends(&mut self, id: u64) {
        if !self.has(Feature::EveryEnd) {
            return;
        }

        let occasion = Occasion {
            job_id: id,
            log_index: self.index.saturating_sub(1),
            most_bytes: self.outbox_capacity() as u64 * NOTICE_BYTES / 4,
        };
        for outbox in &mut self.outboxes.by_destination {
            if let Some(job) = self.jobs.get(id) {
                outbox.copy_job(job, &occasion);
            } else if let Some(gone) = self.jobs.gone(id) {
                outbox.copy_location(gone, &occasion);
            }
        }
    }
}

impl Outbox {
    /// The copy from which the end at this position is to be read. Without one, it is read from the job itself.
    pub fn copy_for(&self, job: u64, position: u64) -> Option<&JobCopy> {
        let mut later = self.copies.by_end.range((job, position)..=(job, u64::MAX));
        let (_, copy) = later.next()?;
        (copy.0.first <= position).then_some(copy)
    }

    /// Drops the copy for an end that has left, unless another end needs it.
    pub(super) fn release_copy(&mut self, job: u64, position: u64) {
        let Some(copy) = self.copy_for(job, position) else {
            return;
        };

        let key = copy.key();
        let oldest = self.ends_of(job, copy.0.first).next();
        if oldest.is_none_or(|(waiting, _)| waiting > copy.0.last) {
            self.copies.remove(key);
        }
    }

    /// Copies a job that is in the state. Tasks may fill half of the room, so that they leave some for the ends of jobs.
    fn copy_job(&mut self, job: &Job, occasion: &Occasion) {
        let from = self.first_uncopied(occasion.job_id);
        let Some((last, newest)) = self.ends_of(occasion.job_id, from).next_back() else {
            return;
        };

        let owner = &job.settings.owner;
        let room = self.copies.room(owner, occasion.most_bytes / 2);
        for tasks in self.task_ends(job, occasion.job_id, from, room) {
            let chunks = tasks.chunks.into_values().collect();
            let copy = state_outbox::JobCopy {
                first: tasks.first,
                last: tasks.last,
                record: encode(occasion.job_id, job, record_of(job), chunks),
                ..occasion.copy_by(owner)
            };
            self.copies.add(JobCopy(copy), occasion.most_bytes / 2);
        }

        if newest.task.is_none() {
            let record = record_for_end_of_job(job, self.destination);
            let copy = state_outbox::JobCopy {
                first: last,
                last,
                record: encode(occasion.job_id, job, record, Vec::new()),
                ..occasion.copy_by(owner)
            };
            self.copies.add(JobCopy(copy), occasion.most_bytes);
        }
    }

    /// Notes where in the history a job is. Segments never change, so it can be read there after its removal.
    fn copy_location(&mut self, gone: Tombstone, occasion: &Occasion) {
        let first = self.first_uncopied(occasion.job_id);
        let Some((last, _)) = self.ends_of(occasion.job_id, first).next_back() else {
            return;
        };

        let owner = self.ends.get(&last).and_then(|(_, owner)| owner.as_deref());
        let copy = state_outbox::JobCopy {
            first,
            last,
            first_segment: gone.first_segment,
            segments: gone.segments,
            ..occasion.copy_by(owner.unwrap_or_default())
        };
        self.copies.add(JobCopy(copy), occasion.most_bytes);
    }

    /// The position after the last one that a copy of the job covers.
    fn first_uncopied(&self, job: u64) -> u64 {
        let mut copies = self.copies.by_end.range((job, 0)..=(job, u64::MAX));
        let newest = copies.next_back();
        newest.map_or(0, |(_, copy)| copy.0.last.saturating_add(1))
    }

    /// The waiting ends of a job's tasks, in parts of about a segment's size. It stops once they take more than `room`.
    fn task_ends(&self, job: &Job, id: u64, from: u64, mut room: u64) -> Vec<TaskEnds> {
        let mut parts: Vec<TaskEnds> = Vec::new();

        for (position, end) in self.ends_of(id, from) {
            let Some(ordinal) = end.task else {
                continue;
            };
            if room < COPY_BYTES {
                break;
            }

            let is_full = |part: &TaskEnds| part.bytes >= limits::SEGMENT_BYTES as u64;
            if parts.last().is_none_or(is_full) {
                parts.push(TaskEnds {
                    first: position,
                    ..TaskEnds::default()
                });
            }
            if let Some(part) = parts.last_mut() {
                room = room.saturating_sub(part.add(job, position, ordinal));
            }
        }

        parts
    }
}

impl TaskEnds {
    /// Adds the end of a task, and returns the bytes that this has added.
    fn add(&mut self, job: &Job, position: u64, ordinal: u32) -> u64 {
        self.last = position;

        let number = ordinal / CHUNK;
        if self.chunks.contains_key(&number) {
            return 0;
        }
        // Tasks without a chunk are in the phase that the job's record names.
        let next = job.tasks.chunks_from(number).next();
        let Some((_, chunk)) = next.filter(|(found, _)| *found == number) else {
            return 0;
        };

        let chunk = chunk_of(number, chunk);
        let bytes = chunk.encoded_len() as u64;
        self.chunks.insert(number, chunk);
        self.bytes += bytes;
        bytes
    }
}

impl Occasion {
    /// A copy without positions and content.
    fn copy_by(&self, owner: &str) -> state_outbox::JobCopy {
        state_outbox::JobCopy {
            job: self.job_id,
            log_index: self.log_index,
            owner: owner.to_owned(),
            ..state_outbox::JobCopy::default()
        }
    }
}

impl Copies {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn iter(&self) -> impl Iterator<Item = &JobCopy> {
        self.by_end.values()
    }

    pub fn insert(&mut self, copy: JobCopy) {
        self.remove(copy.key());

        self.bytes += copy.bytes();
        *self.shares.entry(copy.0.owner.clone()).or_default() += copy.bytes();
        self.by_end.insert(copy.key(), copy);
    }

    /// Keeps a copy if its owner has room for it.
    fn add(&mut self, copy: JobCopy, most_bytes: u64) {
        if copy.bytes() <= self.room(&copy.0.owner, most_bytes) {
            self.insert(copy);
        }
    }

    /// The bytes that an owner may add. As with ends, no owner holds more than remains free.
    fn room(&self, owner: &str, most_bytes: u64) -> u64 {
        let held = self.shares.get(owner).copied().unwrap_or(0);
        most_bytes.saturating_sub(self.bytes).saturating_sub(held) / 2
    }

    fn remove(&mut self, key: (u64, u64)) {
        let Some(copy) = self.by_end.remove(&key) else {
            return;
        };
        self.bytes -= copy.bytes();

        let held = self.shares.remove(&copy.0.owner).unwrap_or(0);
        if held > copy.bytes() {
            self.shares
                .insert(copy.0.owner.clone(), held - copy.bytes());
        }
    }
}

/// A job's record without its specs, and without the other large parts that no sender reads.
fn record_of(job: &Job) -> state_jobs::Job {
    let mut record = job_of(job, 0);
    record.spec = Bytes::new();

    if let Some(extra) = &mut record.extra {
        extra.after.clear();
        extra.blobs.clear();
        extra.gang = None;
        for former in &mut extra.revisions {
            former.spec = Bytes::new();
        }
        for group in &mut extra.failures {
            group.detail.clear();
        }
    }

    record
}

/// The record for the end of the job itself, which needs no indexes of tasks, but perhaps the job's webhook.
fn record_for_end_of_job(job: &Job, destination: Destination) -> state_jobs::Job {
    let mut record = record_of(job);
    if let Some(extra) = &mut record.extra {
        extra.ranges.clear();
    }

    if destination == Destination::Webhooks {
        let fields = WebhookFields::decode(job.text.spec()).unwrap_or_default();
        record.spec = fields.encode_to_vec().into();
    }

    record
}

/// A job's record and some of its chunks, in the format of a segment.
fn encode(id: u64, job: &Job, record: state_jobs::Job, chunks: Vec<state_tasks::Chunk>) -> Bytes {
    let header = HistoryHeader {
        rules_version: Feature::EveryEnd.since(),
        number: NO_SEGMENT,
    };
    let jobs = HistoryJobs {
        ids: vec![id],
        jobs: Some(StateJobs {
            terms: vec![job.settings.message()],
            jobs: vec![record],
        }),
    };
    let tasks = StateTasks {
        job: id,
        chunks,
        ..StateTasks::default()
    };

    let mut data = Vec::new();
    for piece in [
        Piece::Header(header),
        Piece::Jobs(jobs),
        Piece::Tasks(tasks),
    ] {
        append_piece(piece, &mut data);
    }
    Bytes::copy_from_slice(&data)
}
