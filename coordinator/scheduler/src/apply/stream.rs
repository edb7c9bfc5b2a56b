//! Submit streams: each job is accepted or refused on its own, exactly once per sequence number.

use std::sync::Arc;

use proto::{
    ErrorReason,
    internal::{Refusal, Request, StreamJobs, stream_jobs::item::Item},
};

use super::{Transition, cancel::cut};
use crate::{
    Feature, Outcome, Rejection, State, limits,
    retention::owners::ONE_STREAM,
    submission::{
        requests::{self, Key},
        streams::{Stream, StreamAnswer},
    },
};

/// The highest sequence number with which a message may begin, so that no sum of sequence numbers overflows.
const MAX_FIRST_SEQUENCE: u64 = u64::MAX / 2;

impl State {
    pub(crate) fn admit_stream(&self, stream: &StreamJobs) -> Result<(), Rejection> {
        let request = match &stream.request {
            Some(request) if !request.id.is_empty() => request,
            _ => return Err(Rejection::invalid("stream_id", "the stream has no id")),
        };
        Rejection::at_most(
            "stream_id",
            request.id.len(),
            limits::REQUEST_ID_BYTES,
            "the stream's id has {} bytes",
        )?;

        if !(1..=MAX_FIRST_SEQUENCE).contains(&stream.first_sequence) {
            let message = "jobs of a stream are numbered from 1";
            return Err(Rejection::invalid("first_sequence", message));
        }
        Rejection::at_most(
            "specs",
            stream.items.len(),
            limits::JOBS_IN_A_MESSAGE,
            "{} jobs in one message",
        )?;

        let is_new = !self.streams.known.contains_key(&requests::key_of(request));
        if is_new {
            self.admit_new_stream(request)?;
        }
        Ok(())
    }

    /// Refuses a stream beyond its owner's share or, under rules without shares, beyond the grid's limit.
    fn admit_new_stream(&self, request: &Request) -> Result<(), Rejection> {
        if self.has(Feature::OwnerShares) {
            return self.admit_share(&request.owner, ONE_STREAM);
        }

        let most = limits::STREAMS;
        if self.streams.known.len() >= most {
            let message = format!("there are {most} streams of submits that were not closed");
            let hint =
                "submit without a stream, or later: one that isn't used is forgotten after a day";
            return Err(
                Rejection::exhausted(ErrorReason::TooManyStreams, "stream_id", message).hint(hint),
            );
        }

        Ok(())
    }
}

impl Transition<'_> {
    /// Decides the new jobs of one message of a stream, or closes the stream.
    pub fn stream(&mut self, message: &StreamJobs) -> Outcome {
        let request = message.request.as_ref().expect("the request was looked at");
        let key = requests::key_of(request);
        let known = self.state.streams.known.get(&key);
        let is_new = known.is_none();
        let mut stream = known.cloned().unwrap_or_default();

        let leaves_gap = message.first_sequence > stream.last + 1;
        if leaves_gap {
            return Outcome::Streamed {
                last: stream.last,
                whole: false,
                decided: Vec::new(),
            };
        }

        stream.answered(message.answered_sequence.min(stream.last));
        let has_all_answers = message.answered_sequence >= stream.last;
        if message.close && has_all_answers && message.items.is_empty() {
            self.close_stream(&key);
            return Outcome::Streamed {
                last: stream.last,
                whole: true,
                decided: Vec::new(),
            };
        }

        let owner = self.state.indexes.owner(&request.owner);
        self.decide_stream_items(&mut stream, &owner, message);

        let end_sequence = message.first_sequence + message.items.len() as u64;
        let outcome = Outcome::Streamed {
            last: stream.last,
            whole: stream.last + 1 >= end_sequence,
            decided: stream.answers(message.first_sequence, end_sequence),
        };

        if is_new {
            self.count_new_stream(&mut stream, owner);
        }
        self.state.streams.put(key, stream, self.state.time_ms);
        outcome
    }

    /// Adds a stream to its owner's holdings. Under rules without shares, a stream keeps the empty owner.
    fn count_new_stream(&mut self, stream: &mut Stream, owner: Arc<str>) {
        if self.state.has(Feature::OwnerShares) {
            stream.owner = owner;
        }
        self.state.indexes.owners.add(&stream.owner, ONE_STREAM);
    }

    fn close_stream(&mut self, key: &Key) {
        if let Some(closed) = self.state.streams.remove(key) {
            self.state.indexes.owners.take(&closed.owner, ONE_STREAM);
        }
    }

    /// Decides a message's new items in order, until the stream holds as many unacknowledged answers as it may.
    fn decide_stream_items(&mut self, stream: &mut Stream, owner: &Arc<str>, message: &StreamJobs) {
        // Sequence numbers up to `last` are already decided, whatever is sent under them now.
        let repeated = (stream.last + 1 - message.first_sequence) as usize;

        for numbered in message.items.iter().skip(repeated) {
            if stream.is_full() {
                break;
            }

            let answer = match self.accept_stream_item(owner, numbered.item.as_ref()) {
                Ok(id) => StreamAnswer::Jobs(id),
                Err(refusal) => StreamAnswer::Refused(refusal_to_keep(self.state, refusal)),
            };
            stream.decide(answer);
        }
    }

    /// Submits the job of one item and returns its id, or the reason why the item is refused.
    fn accept_stream_item(
        &mut self,
        owner: &Arc<str>,
        item: Option<&Item>,
    ) -> Result<u64, Refusal> {
        let job = match item {
            Some(Item::Job(job)) => job,
            Some(Item::Refusal(refusal)) => return Err(refusal.clone()),
            None => {
                let message = "there is no job under this number";
                return Err(Rejection::invalid("specs", message).into());
            }
        };
        self.state.admit_jobs(owner, std::slice::from_ref(job))?;

        let id = self.state.jobs.len() + 1;
        self.accept(owner.clone(), id, job);
        self.settle();
        Ok(id)
    }
}

/// A refusal as its stream keeps it: clipped, except under rules without shares per owner.
fn refusal_to_keep(state: &State, refusal: Refusal) -> Arc<Refusal> {
    if state.has(Feature::OwnerShares) {
        Arc::new(clipped(refusal))
    } else {
        Arc::new(refusal)
    }
}

/// Truncates a refusal's texts, which may quote large input and stay in the state until the client acknowledges them.
fn clipped(refusal: Refusal) -> Refusal {
    let most = limits::REFUSAL_BYTES;

    Refusal {
        code: refusal.code,
        reason: cut(&refusal.reason, most).to_owned(),
        message: cut(&refusal.message, most).to_owned(),
        hint: cut(&refusal.hint, most).to_owned(),
        field: cut(&refusal.field, most).to_owned(),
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
