//! Streams of submits: how far each has come, and the answers that its client may not have yet.
//!
//! A stream's size doesn't grow with the jobs that pass through it: it keeps its last sequence number, and run-length
//! encoded answers until the client acknowledges them.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use proto::internal::Refusal;

use crate::{limits, state::outcome::StreamDecision, submission::requests::Key};

/// Expiry is kept in minutes, so that a busy stream rarely moves in `Streams::order`.
const MINUTE_MS: u64 = 60_000;

#[derive(Debug, Clone, Default)]
pub(crate) struct Streams {
    pub known: OrdMap<Key, Stream>,
    /// Derived: the minute at which each stream expires.
    pub order: OrdSet<(u64, Key)>,
}

/// A stream's record, kept from its first jobs until its client closes it, or for a day after its last use.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Stream {
    /// The highest number that was decided.
    pub last: u64,
    /// The unacknowledged answers, ascending and without gaps, up to `last`.
    pub answers: Vec<Run>,
    /// The minute of log time at which the stream expires.
    pub minute: u64,
    /// The stream's owner; empty if it began under older rules.
    pub owner: Arc<str>,
}

/// The answer to numbers that follow one another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Run {
    pub first: u64,
    pub count: u32,
    pub answer: StreamAnswer,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum StreamAnswer {
    /// The jobs were accepted under consecutive ids, starting with this id.
    Jobs(u64),
    Refused(Arc<Refusal>),
}

impl Run {
    fn end(&self) -> u64 {
        self.first + u64::from(self.count)
    }

    /// The part of the run within `from..end`, if any.
    fn within(&self, from: u64, end: u64) -> Option<StreamDecision> {
        let first = self.first.max(from);
        let end = self.end().min(end);
        let count = u32::try_from(end.checked_sub(first)?)
            .ok()
            .filter(|count| *count > 0)?;
        Some(match &self.answer {
            StreamAnswer::Jobs(job) => StreamDecision::Jobs {
                first,
                count,
                job: job + (first - self.first),
            },
            StreamAnswer::Refused(refusal) => StreamDecision::Refused {
                sequence: first,
                refusal: Arc::clone(refusal),
            },
        })
    }
}

impl Stream {
    /// Drops the answers up to `sequence`, which the client has acknowledged.
    pub fn answered(&mut self, sequence: u64) {
        self.answers.retain(|run| run.end() > sequence + 1);
        if let Some(run) = self.answers.first_mut()
            && run.first <= sequence
            && let StreamAnswer::Jobs(job) = &mut run.answer
        {
            let gone = sequence + 1 - run.first;
            *job += gone;
            run.first += gone;
            run.count -= u32::try_from(gone).expect("it is less than its count");
        }
    }

    /// Whether the client must take answers before more of its jobs are decided.
    pub fn is_full(&self) -> bool {
        let waiting = self
            .answers
            .first()
            .map_or(0, |run| self.last + 1 - run.first);
        let refused = self
            .answers
            .iter()
            .filter(|run| matches!(run.answer, StreamAnswer::Refused(_)))
            .count();
        waiting >= limits::STREAM_UNANSWERED || refused >= limits::STREAM_REFUSALS
    }

    /// Decides the next number.
    pub fn decide(&mut self, answer: StreamAnswer) {
        self.last += 1;
        if let (
            Some(Run {
                first,
                count,
                answer: StreamAnswer::Jobs(job),
            }),
            StreamAnswer::Jobs(next),
        ) = (self.answers.last_mut(), &answer)
            && *first + u64::from(*count) == self.last
            && *job + u64::from(*count) == *next
        {
            *count += 1;
        } else {
            self.answers.push(Run {
                first: self.last,
                count: 1,
                answer,
            });
        }
    }

    /// The answers to these numbers, as far as they are decided and kept.
    pub fn answers(&self, first: u64, end: u64) -> Vec<StreamDecision> {
        self.answers
            .iter()
            .filter_map(|run| run.within(first, end))
            .collect()
    }
}

impl Streams {
    pub fn put(&mut self, key: Key, stream: Stream, time_ms: u64) {
        let minute = (time_ms + limits::REQUEST_ID_MS).div_ceil(MINUTE_MS);
        if let Some(before) = self
            .known
            .get(&key)
            .map(|known| known.minute)
            .filter(|before| *before != minute)
        {
            self.order.remove(&(before, key));
        }
        self.order.insert((minute, key));
        self.known.insert(key, Stream { minute, ..stream });
    }

    pub fn remove(&mut self, key: &Key) -> Option<Stream> {
        let stream = self.known.remove(key)?;
        self.order.remove(&(stream.minute, *key));
        Some(stream)
    }

    pub fn next_timer_ms(&self) -> Option<u64> {
        self.order.get_min().map(|(minute, _)| minute * MINUTE_MS)
    }

    /// Removes and returns the next expired stream.
    pub fn expire(&mut self, time_ms: u64) -> Option<Stream> {
        let (_, key) = self
            .order
            .get_min()
            .copied()
            .filter(|(due, _)| due * MINUTE_MS <= time_ms)?;
        self.remove(&key)
    }
}
