//! Streams of submits: a client's messages become commands, and their outcomes become its answers.
//!
//! A stream's position is in the replicated state; this module tracks only the current connection. After a break the
//! client resends its unanswered jobs, and the state recognizes the repeats.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use proto::{
    ErrorReason,
    internal::{Refusal, Request, StreamJobs, call_response, command::Command, stream_jobs},
    ranges::Effort,
    v1::{JobSpec, StreamJobsRequest, StreamJobsResponse, stream_jobs_response},
};
use scheduler::{Outcome, Rejection, StreamDecision};

use crate::{
    auth::{
        access,
        authorization::{Permission, Rights},
    },
    calls::CallOrigin,
    core::context::Context,
    jobs::{rate_limit::SubmitRateLimiter, steps, submission},
    limits,
    messages::CallId,
    raft::{consistency::ConsistencyChecker, proposals::Waiter},
    refusal::{self, Code, invalid},
};

/// The connections of all streams.
#[derive(Debug, Default)]
pub(crate) struct Streams(BTreeMap<CallId, Connection>);

/// One connection of a stream. It lives as long as its call.
#[derive(Debug)]
struct Connection {
    origin: CallOrigin,
    /// The stream's id; empty until the first message.
    id: String,
    /// Number of the next job.
    next: u64,
}

impl Streams {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn remove(&mut self, call: CallId) {
        self.0.remove(&call);
    }

    /// A stream has begun; its first message says which one it is.
    pub(crate) fn connected(&mut self, origin: CallOrigin) {
        self.0.insert(
            origin.call,
            Connection {
                origin,
                id: String::new(),
                next: 0,
            },
        );
    }

    /// The stream's next message.
    pub(crate) fn message(
        &mut self,
        context: &mut Context,
        consistency: &ConsistencyChecker,
        rate_limiter: &mut SubmitRateLimiter,
        call: CallId,
        mut message: StreamJobsRequest,
    ) {
        let Some(connection) = self.0.get_mut(&call) else {
            return;
        };
        if let Err(refused) = connection.advance(&mut message) {
            return context.finish(call, Err(refused));
        }

        let has_new_work = !message.specs.is_empty();
        if has_new_work && let Err(refused) = consistency.check_new_work(context) {
            return context.finish(call, Err(refused));
        }

        connection.propose_jobs(context, rate_limiter, message);
    }
}

impl Connection {
    /// Checks that a message continues the stream, and counts its jobs.
    fn advance(&mut self, message: &mut StreamJobsRequest) -> Result<(), Refusal> {
        let first = message.first_sequence;

        let is_first_message = self.id.is_empty();
        if is_first_message {
            check_stream_id(&message.stream_id)?;
            self.id = std::mem::take(&mut message.stream_id);
            self.next = first;
        }
        if first != self.next {
            let text = format!("{first} is not the next number, {}", self.next);
            return Err(invalid(
                "first_sequence",
                text,
                "number the jobs one by one",
            ));
        }

        let count = message.specs.len();
        let most = limits::JOBS_IN_A_MESSAGE;
        if count > most {
            let text = format!("{count} jobs in one message, at most {most}");
            return Err(invalid("specs", text, "split them into several messages"));
        }

        let Some(next) = self.next.checked_add(count as u64) else {
            let text = "the number is too high";
            return Err(invalid("first_sequence", text, "number from 1"));
        };
        self.next = next;
        Ok(())
    }

    /// Proposes the jobs of a message, in as many commands as their size needs.
    fn propose_jobs(
        &self,
        context: &mut Context,
        rate_limiter: &mut SubmitRateLimiter,
        message: StreamJobsRequest,
    ) {
        let origin = &self.origin;
        let owner = &origin.caller.name;

        let request = Request {
            owner: owner.clone(),
            id: self.id.clone(),
            payload_hash: Bytes::new(),
            from: origin.caller.address.clone(),
        };
        let mut command = StreamJobs {
            request: Some(request),
            first_sequence: message.first_sequence,
            items: Vec::with_capacity(message.specs.len()),
            answered_sequence: message.answered_sequence,
            close: message.last,
        };
        let mut command_bytes = 0;
        let mut effort = Effort::of_a_request();
        let mut charges = RateCharges::default();

        for spec in message.specs {
            let mut item = item(context, spec, origin, &mut effort);
            if let Some(stream_jobs::item::Item::Job(job)) = &item.item
                && let Err(why) = charges.charge_once(context, rate_limiter, owner, &job.queue)
            {
                item = refused(why);
            }

            let mut item_bytes = item.encoded_len();
            if item_bytes > limits::MAX_STREAM_JOB_BYTES {
                item = refused(too_large(item_bytes));
                item_bytes = item.encoded_len();
            }

            let fits = command_bytes + item_bytes <= limits::MAX_STREAM_COMMAND_BYTES;
            if !fits && !command.items.is_empty() {
                if !propose(context, origin.call, split_off_items(&mut command)) {
                    return;
                }
                command_bytes = 0;
            }

            command_bytes += item_bytes;
            command.items.push(item);
        }

        propose(context, origin.call, command);
    }
}

/// The rate limiter's answers to one message, by queue.
#[derive(Default)]
struct RateCharges(BTreeMap<String, Result<(), Refusal>>);

impl RateCharges {
    /// A message counts once in each of its queues, as a call of `SubmitJobs` does.
    fn charge_once(
        &mut self,
        context: &Context,
        rate_limiter: &mut SubmitRateLimiter,
        owner: &str,
        queue: &str,
    ) -> Result<(), Refusal> {
        let charge = || rate_limiter.take(context, owner, [queue].into());
        self.0
            .entry(queue.to_owned())
            .or_insert_with(charge)
            .clone()
    }
}

/// The rules would refuse a long id too, but only after it has reached the log and the audit trail.
fn check_stream_id(id: &str) -> Result<(), Refusal> {
    let bytes = id.len();
    let most = proto::limits::REQUEST_ID_BYTES;
    if bytes > most {
        let text = format!("the stream's id has {bytes} bytes, {most} at most");
        let hint = "use a short one, such as a UUID";
        return Err(invalid("stream_id", text, hint));
    }
    Ok(())
}

/// Moves a command's items into an earlier command, which leaves the stream open. `command` continues after them.
fn split_off_items(command: &mut StreamJobs) -> StreamJobs {
    let items = std::mem::take(&mut command.items);
    let first_sequence = command.first_sequence;
    command.first_sequence += items.len() as u64;

    StreamJobs {
        items,
        first_sequence,
        close: false,
        ..command.clone()
    }
}

/// Validates one job of a stream. An invalid job keeps its number and is refused without affecting the others.
fn item(
    context: &Context,
    spec: JobSpec,
    origin: &CallOrigin,
    effort: &mut Effort,
) -> stream_jobs::Item {
    let checked = check_rights(context, origin, &spec)
        .and_then(|()| steps::check(std::slice::from_ref(&spec)));
    match checked.and_then(|()| submission::admit(spec, context, Some(origin), effort)) {
        Ok(job) => stream_jobs::Item {
            item: Some(stream_jobs::item::Item::Job(job)),
        },
        Err(why) => refused(why),
    }
}

/// Rights may have changed since the stream began.
fn check_rights(context: &Context, origin: &CallOrigin, spec: &JobSpec) -> Result<(), Refusal> {
    access::check_job(context, &origin.caller, spec)?;
    if origin.caller.grant.is_none() {
        return Ok(());
    }
    let need = Permission::submit([spec]);
    if need
        .jobs()
        .into_iter()
        .any(|job| context.state().gone(job).is_some())
    {
        let message = "a job that it names is in the history, which a stream can't read";
        return Err(invalid("after", message, "submit this one by itself"));
    }
    Rights::of(context.state(), &origin.caller).check(&need, |job| context.state().whose(job))
}

fn propose(context: &mut Context, call: CallId, command: StreamJobs) -> bool {
    let waiter = Waiter::Stream {
        call,
        closing: command.close,
    };
    let proposed = context.propose(Command::StreamJobs(command), waiter);
    proposed
        .map_err(|refused| context.finish(call, Err(refused)))
        .is_ok()
}

/// Answers a message that has been applied. If it wasn't taken whole, the call ends: the stream is full if some of its
/// jobs were decided, and forgotten if none were.
pub(crate) fn decided(
    context: &mut Context,
    call: CallId,
    closing: bool,
    outcome: Result<Outcome, Rejection>,
) {
    let outcome = match outcome {
        Ok(outcome) => outcome,
        Err(rejection) => return context.finish(call, Err(rejection.into())),
    };
    let Outcome::Streamed {
        last,
        whole,
        decided,
    } = outcome
    else {
        return context.finish(call, Err(refusal::leader_changed()));
    };

    if decided.is_empty() {
        // Closing is idempotent: a stream that is gone was closed by an earlier copy of this message.
        if closing {
            return context.finish(call, Ok(()));
        }
        if !whole {
            return context.finish(call, Err(stream_forgotten(last)));
        }
    }

    let response = call_response::Response::StreamJobs(response(last, decided));
    context.respond(call, response);
    if !whole {
        context.finish(call, Err(stream_full()));
    }
}

fn stream_forgotten(last: u64) -> Refusal {
    let message = format!("the grid knows this stream up to number {last} only");
    let hint = "check which jobs were accepted, and send the others in a new stream";
    refusal::refusal(
        Code::FailedPrecondition,
        ErrorReason::StreamForgotten,
        message,
        hint,
    )
}

fn stream_full() -> Refusal {
    let message = "too many jobs of this stream are unanswered";
    let hint = "acknowledge the received answers with `answered_sequence`, and continue from there";
    refusal::refusal(Code::Unavailable, ErrorReason::StreamFull, message, hint)
}

/// The item for a refused job. Its texts are shortened, as they stay in the state until the client acknowledges them.
fn refused(why: Refusal) -> stream_jobs::Item {
    stream_jobs::Item {
        item: Some(stream_jobs::item::Item::Refusal(refusal::shortened(why))),
    }
}

fn too_large(bytes: usize) -> Refusal {
    let message = format!(
        "the job takes {bytes} bytes, {} at most",
        limits::MAX_STREAM_JOB_BYTES
    );
    invalid(
        "specs",
        message,
        "put large scripts and tables on S3 and stage them in with `--in`",
    )
}

fn response(sequence: u64, decided: Vec<StreamDecision>) -> StreamJobsResponse {
    let mut response = StreamJobsResponse {
        sequence,
        ..StreamJobsResponse::default()
    };
    for one in decided {
        match one {
            StreamDecision::Jobs { first, count, job } => {
                let accepted = stream_jobs_response::Accepted {
                    first_sequence: first,
                    count,
                    first_job_id: job,
                };
                response.accepted.push(accepted);
            }
            StreamDecision::Refused { sequence, refusal } => {
                let Refusal {
                    code,
                    reason,
                    message,
                    hint,
                    field,
                } = refusal.as_ref().clone();
                response.refused.push(stream_jobs_response::Refused {
                    sequence,
                    code,
                    reason,
                    message,
                    hint,
                    field,
                });
            }
        }
    }
    response
}
