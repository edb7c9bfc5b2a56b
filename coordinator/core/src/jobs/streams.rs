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
    refusal::{self, invalid},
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
        message: StreamJobsRequest,
    ) {
        let Some(connection) = self.0.get_mut(&call) else {
            return;
        };
        if connection.id.is_empty() {
            // The rules would refuse the id too, but only after it has reached the log and the audit trail.
            let bytes = message.stream_id.len();
            let most = proto::limits::REQUEST_ID_BYTES;
            if bytes > most {
                let text = format!("the stream's id has {bytes} bytes, {most} at most");
                return context.finish(
                    call,
                    Err(invalid(
                        "stream_id",
                        text,
                        "use a short one, such as a UUID",
                    )),
                );
            }
            connection.id = message.stream_id;
            connection.next = message.first_sequence;
        }
        if message.first_sequence != connection.next {
            let text = format!(
                "{} is not the next number, {}",
                message.first_sequence, connection.next
            );
            return context.finish(
                call,
                Err(invalid(
                    "first_sequence",
                    text,
                    "number the jobs one by one",
                )),
            );
        }
        if message.specs.len() > limits::JOBS_IN_A_MESSAGE {
            let text = format!(
                "{} jobs in one message, at most {}",
                message.specs.len(),
                limits::JOBS_IN_A_MESSAGE
            );
            return context.finish(
                call,
                Err(invalid("specs", text, "split them into several messages")),
            );
        }
        let Some(next) = connection.next.checked_add(message.specs.len() as u64) else {
            return context.finish(
                call,
                Err(invalid(
                    "first_sequence",
                    "the number is too high",
                    "number from 1",
                )),
            );
        };
        connection.next = next;
        let origin = &connection.origin;
        let request = Request {
            owner: origin.caller.name.clone(),
            id: connection.id.clone(),
            payload_hash: Bytes::new(),
            from: origin.caller.address.clone(),
        };
        if !message.specs.is_empty()
            && let Err(refused) = consistency.check_new_work(context)
        {
            return context.finish(call, Err(refused));
        }
        let mut command = StreamJobs {
            request: Some(request),
            first_sequence: message.first_sequence,
            items: Vec::with_capacity(message.specs.len()),
            answered_sequence: message.answered_sequence,
            close: message.last,
        };
        let mut bytes = 0;
        let mut effort = Effort::of_a_request();
        // A message counts once in each of its queues, as a call of `SubmitJobs` does.
        let mut counted = BTreeMap::new();
        for spec in message.specs {
            let mut item = item(context, spec, origin, &mut effort);
            if let Some(stream_jobs::item::Item::Job(job)) = &item.item {
                let take = || rate_limiter.take(context, &origin.caller.name, [&*job.queue].into());
                if let Err(why) = counted.entry(job.queue.clone()).or_insert_with(take) {
                    item = refused(why.clone());
                }
            }
            let mut size = item.encoded_len();
            if size > limits::MAX_STREAM_JOB_BYTES {
                item = refused(too_large(size));
                size = item.encoded_len();
            }
            if bytes + size > limits::MAX_STREAM_COMMAND_BYTES && !command.items.is_empty() {
                let items = std::mem::take(&mut command.items);
                let first_sequence = command.first_sequence;
                command.first_sequence += items.len() as u64;
                bytes = 0;
                let part = StreamJobs {
                    items,
                    first_sequence,
                    close: false,
                    ..command.clone()
                };
                if !propose(context, call, part) {
                    return;
                }
            }
            bytes += size;
            command.items.push(item);
        }
        propose(context, call, command);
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

/// A message's jobs are decided.
pub(crate) fn decided(
    context: &mut Context,
    call: CallId,
    closing: bool,
    outcome: Result<Outcome, Rejection>,
) {
    let (last, whole, decided) = match outcome {
        Ok(Outcome::Streamed {
            last,
            whole,
            decided,
        }) => (last, whole, decided),
        Ok(_) => return context.finish(call, Err(refusal::leader_changed())),
        Err(rejection) => return context.finish(call, Err(rejection.into())),
    };
    // Closing is idempotent: a stream that is gone was closed by an earlier copy of this message.
    if closing && decided.is_empty() {
        return context.finish(call, Ok(()));
    }
    let none = decided.is_empty();
    if !none || whole {
        let response = call_response::Response::StreamJobs(response(last, decided));
        context.respond(call, response);
    }
    if !whole {
        let refused = if none {
            let message = format!("the grid knows this stream up to number {last} only");
            let hint = "check which jobs were accepted, and send the others in a new stream";
            refusal::refusal(
                refusal::Code::FailedPrecondition,
                ErrorReason::StreamForgotten,
                message,
                hint,
            )
        } else {
            let hint = "acknowledge the received answers with `answered_sequence`, and continue from there";
            let message = "too many jobs of this stream are unanswered";
            refusal::refusal(
                refusal::Code::Unavailable,
                ErrorReason::StreamFull,
                message,
                hint,
            )
        };
        context.finish(call, Err(refused));
    }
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
