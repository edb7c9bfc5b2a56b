//! Submit streams: each job is accepted or refused on its own, exactly once per sequence number.

use std::sync::Arc;

use proto::{
    ErrorReason,
    internal::{Refusal, StreamJobs, stream_jobs::item::Item},
};

use super::{Transition, cancel::cut};
use crate::{
    Feature, Outcome, Rejection, State, limits,
    retention::owners::ONE_STREAM,
    submission::{requests, streams::StreamAnswer},
};

impl State {
    pub(crate) fn admit_stream(&self, stream: &StreamJobs) -> Result<(), Rejection> {
        let request = stream
            .request
            .as_ref()
            .filter(|request| !request.id.is_empty());
        let Some(request) = request else {
            return Err(Rejection::invalid("stream_id", "the stream has no id"));
        };
        Rejection::at_most(
            "stream_id",
            request.id.len(),
            limits::REQUEST_ID_BYTES,
            "the stream's id has {} bytes",
        )?;
        if stream.first_sequence == 0 || stream.first_sequence > u64::MAX / 2 {
            return Err(Rejection::invalid(
                "first_sequence",
                "jobs of a stream are numbered from 1",
            ));
        }
        Rejection::at_most(
            "specs",
            stream.items.len(),
            limits::JOBS_IN_A_MESSAGE,
            "{} jobs in one message",
        )?;
        let known = self.streams.known.contains_key(&requests::key_of(request));
        if !known && self.has(Feature::OwnerShares) {
            self.admit_share(&request.owner, ONE_STREAM)?;
        } else if !known && self.streams.known.len() >= limits::STREAMS {
            let message = format!(
                "there are {} streams of submits that were not closed",
                limits::STREAMS
            );
            return Err(Rejection::exhausted(ErrorReason::TooManyStreams, "stream_id", message)
                .hint("submit without a stream, or later: one that isn't used is forgotten after a day"));
        }
        Ok(())
    }
}

impl Transition<'_> {
    pub fn stream(&mut self, asked: &StreamJobs) -> Outcome {
        let request = asked.request.as_ref().expect("the request was looked at");
        let key = requests::key_of(request);
        let mut stream = self
            .state
            .streams
            .known
            .get(&key)
            .cloned()
            .unwrap_or_default();
        let is_new = !self.state.streams.known.contains_key(&key);
        let first = asked.first_sequence;
        let end = asked.first_sequence + asked.items.len() as u64;
        if first > stream.last + 1 {
            return Outcome::Streamed {
                last: stream.last,
                whole: false,
                decided: Vec::new(),
            };
        }
        stream.answered(asked.answered_sequence.min(stream.last));
        if asked.close && asked.answered_sequence >= stream.last && asked.items.is_empty() {
            let State {
                streams, indexes, ..
            } = &mut *self.state;
            if let Some(closed) = streams.remove(&key) {
                indexes.owners.take(&closed.owner, ONE_STREAM);
            }
            return Outcome::Streamed {
                last: stream.last,
                whole: true,
                decided: Vec::new(),
            };
        }
        let owner = self.state.indexes.owner(&request.owner);
        // Sequence numbers up to `last` are already decided, whatever is sent under them now.
        let repeated = (stream.last + 1 - first) as usize;
        for item in asked.items.iter().skip(repeated) {
            if stream.is_full() {
                break;
            }
            let refusal = match &item.item {
                Some(Item::Job(job)) => {
                    let jobs = std::slice::from_ref(job);
                    match self.state.admit_jobs(&request.owner, jobs) {
                        Ok(()) => {
                            let id = self.state.jobs.len() + 1;
                            self.accept(owner.clone(), id, job);
                            self.settle();
                            stream.decide(StreamAnswer::Jobs(id));
                            continue;
                        }
                        Err(rejection) => Refusal::from(rejection),
                    }
                }
                Some(Item::Refusal(refusal)) => refusal.clone(),
                None => Refusal::from(Rejection::invalid(
                    "specs",
                    "there is no job under this number",
                )),
            };
            let refusal = if self.state.has(Feature::OwnerShares) {
                clipped(refusal)
            } else {
                refusal
            };
            stream.decide(StreamAnswer::Refused(Arc::new(refusal)));
        }
        let last = stream.last;
        let decided = stream.answers(first, end);
        if is_new {
            if self.state.has(Feature::OwnerShares) {
                stream.owner = owner;
            }
            self.state.indexes.owners.add(&stream.owner, ONE_STREAM);
        }
        self.state.streams.put(key, stream, self.state.time_ms);
        Outcome::Streamed {
            last,
            whole: last + 1 >= end,
            decided,
        }
    }
}

/// Truncates a refusal's texts, which may quote large input and stay in the state until the client acknowledges them.
fn clipped(refusal: Refusal) -> Refusal {
    let clip = |text: String| cut(&text, limits::REFUSAL_BYTES).to_owned();
    let Refusal {
        code,
        reason,
        message,
        hint,
        field,
    } = refusal;
    Refusal {
        code,
        reason: clip(reason),
        message: clip(message),
        hint: clip(hint),
        field: clip(field),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_kept_of_a_refusal_is_short_whatever_it_repeats() {
        let refusal = Refusal {
            message: "\u{e9}".repeat(1 << 18),
            hint: "try again".to_owned(),
            ..Refusal::default()
        };
        let kept = clipped(refusal);
        assert_eq!(
            (kept.message.len(), kept.hint.as_str()),
            (limits::REFUSAL_BYTES, "try again")
        );
    }
}
