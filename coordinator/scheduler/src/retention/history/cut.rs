//! Writing segments.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use prost::Message;
use proto::wire::Wire;
use proto::{
    ErrorReason,
    internal::{
        CutSegment, HistoryHeader, HistoryJobs, HistoryPiece, StateTasks, history_piece::Piece,
    },
};

use super::{Cut, NextPart, Part, Segment};
use crate::{
    Code, Event, Outcome, Rejection, State,
    apply::Transition,
    job::{Job, JobSettings},
    limits,
    snapshot::{chunk_of, job_of, published_of},
};

impl State {
    pub(crate) fn admit_cut(&self, _: &CutSegment) -> Result<(), Rejection> {
        let history = &self.history;
        if history.segments.len() as u64 - u64::from(history.settled)
            >= u64::from(limits::UNSETTLED_SEGMENTS)
        {
            let message = format!(
                "{} segments wait for a majority to hold them",
                limits::UNSETTLED_SEGMENTS
            );
            return Err(Rejection::new(
                Code::ResourceExhausted,
                ErrorReason::UnsettledSegments,
                "",
                message,
            ));
        }
        Ok(())
    }
}

impl Transition<'_> {
    /// Writes due jobs into the next segment; returns how many jobs begin in it.
    pub fn cut_segment(&mut self, _: &CutSegment) -> Outcome {
        let State { rules, index, .. } = *self.state;
        let number = self.state.history.segments.len() as u32 + 1;
        let mut writer = Writer::new(rules, number);
        let mut due = VecDeque::new();
        while writer.has_space() {
            let Some(mut part) = self
                .state
                .history
                .part
                .or_else(|| self.begin(number, &mut due, &mut writer))
            else {
                break;
            };
            let job = self
                .state
                .jobs
                .get(part.job)
                .expect("a job that is being written is there");
            let whole = writer.tasks(job, &mut part);
            let history = &mut self.state.history;
            if whole {
                let Part {
                    job, first_segment, ..
                } = part;
                history.cuts.insert(
                    job,
                    Cut {
                        first_segment,
                        segments: number - first_segment + 1,
                    },
                );
            }
            history.part = (!whole).then_some(part);
        }
        let Some((data, jobs)) = writer.finish() else {
            return Outcome::Count(0);
        };
        let checksum = *blake3::hash(&data).as_bytes();
        self.state.history.segments.push_back(Segment {
            index,
            bytes: data.len() as u32,
            checksum,
            jobs,
        });
        self.events.push(Event::SegmentCut {
            number,
            checksum,
            data,
        });
        Outcome::Count(jobs)
    }

    /// Writes the record of the next job that is due. `due` has those that were found before and not yet written.
    fn begin(&mut self, number: u32, due: &mut VecDeque<u64>, writer: &mut Writer) -> Option<Part> {
        if due.is_empty() {
            due.extend(self.state.due_jobs());
        }
        let id = due.pop_front()?;

        let State {
            rules,
            jobs,
            history,
            ..
        } = &mut *self.state;
        let job = jobs.get(id).expect("what is due is there");
        history.set_free(*rules, id, job, false);
        history.written_bytes += job.indexed.footprint;
        writer.job(id, job);
        Some(Part {
            job: id,
            first_segment: number,
            next: NextPart::Chunk(0),
        })
    }
}

/// A segment that is being written.
struct Writer {
    header: HistoryHeader,
    jobs: HistoryJobs,
    /// Positions of settings in `jobs`.
    settings: BTreeMap<Arc<JobSettings>, u32>,
    tasks: Vec<StateTasks>,
    /// The approximate encoded length so far.
    bytes: usize,
}

impl Writer {
    fn new(rules_version: u32, number: u32) -> Self {
        Self {
            header: HistoryHeader {
                rules_version,
                number,
            },
            jobs: HistoryJobs::default(),
            settings: BTreeMap::new(),
            tasks: Vec::new(),
            bytes: 0,
        }
    }

    fn has_space(&self) -> bool {
        self.bytes < limits::SEGMENT_BYTES && self.jobs.ids.len() < limits::SEGMENT_JOBS
    }

    fn job(&mut self, id: u64, job: &Job) {
        let jobs = self.jobs.jobs.get_or_insert_default();
        let settings_position = *self
            .settings
            .entry(job.settings.clone())
            .or_insert_with(|| {
                let terms = job.settings.message();
                self.bytes += terms.encoded_len();
                jobs.terms.push(terms);
                jobs.terms.len() as u32 - 1
            });
        let record = job_of(job, settings_position);
        self.bytes += record.encoded_len() + 12;
        jobs.jobs.push(record);
        self.jobs.ids.push(id);
    }

    /// Writes a job's tasks and outputs until the segment is full; returns whether the job is complete.
    fn tasks(&mut self, job: &Job, part: &mut Part) -> bool {
        let mut piece = StateTasks {
            job: part.job,
            ..StateTasks::default()
        };
        if let NextPart::Chunk(from) = part.next {
            part.next = NextPart::Output(0);
            for (number, chunk) in job.tasks.chunks_from(from) {
                if self.bytes >= limits::SEGMENT_BYTES {
                    part.next = NextPart::Chunk(number);
                    break;
                }
                let chunk = chunk_of(number, chunk);
                self.bytes += chunk.encoded_len() + 4;
                piece.chunks.push(chunk);
            }
        }
        let mut whole = false;
        if let NextPart::Output(from) = part.next {
            whole = true;
            let outputs = job
                .extra
                .as_deref()
                .into_iter()
                .flat_map(|extra| extra.outputs.iter_from(from));
            for (ordinal, published) in outputs {
                if self.bytes >= limits::SEGMENT_BYTES {
                    part.next = NextPart::Output(ordinal);
                    whole = false;
                    break;
                }
                let output = published_of(ordinal, published);
                self.bytes += output.encoded_len() + 4;
                piece.outputs.push(output);
            }
        }
        if !(piece.chunks.is_empty() && piece.outputs.is_empty()) {
            self.tasks.push(piece);
        }
        whole
    }

    /// The bytes, and how many jobs begin in them; nothing when nothing was written.
    fn finish(self) -> Option<(Bytes, u32)> {
        let count = self.jobs.ids.len() as u32;
        if count == 0 && self.tasks.is_empty() {
            return None;
        }
        let jobs = (count > 0).then_some(Piece::Jobs(self.jobs));
        let pieces = [Piece::Header(self.header)]
            .into_iter()
            .chain(jobs)
            .chain(self.tasks.into_iter().map(Piece::Tasks));
        let mut data = Vec::with_capacity(self.bytes + self.bytes / 8 + 64);
        pieces.for_each(|piece| append_piece(piece, &mut data));
        Some((data.into(), count))
    }
}

/// Appends a piece to the bytes of a segment, behind its length.
pub(crate) fn append_piece(piece: Piece, data: &mut Vec<u8>) {
    let piece = HistoryPiece { piece: Some(piece) };
    prost::encode_length_delimiter(piece.encoded_len(), data).expect("a vector grows");
    piece.append_to(data);
}
