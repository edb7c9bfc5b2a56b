//! Turns submitters' requests into commands.

use bytes::Bytes;
use proto::{
    internal::{
        Caller, CancelTasks, JobSubmission, JobSubmissions, PutBlob, Refusal, RemoveJob, Request,
        RequeueTasks, SetHold, SubmitJobs, command::Command, dependency::On,
    },
    ranges::{Effort, Unselected},
    v1::{self, IndexRange},
    wire::Wire,
};
use scheduler::{Feature, State};

use crate::{
    auth::authorization::{Action, Permission, Rights},
    calls::CallOrigin,
    core::context::Context,
    jobs::{archives, rate_limit::SubmitRateLimiter, steps, submission},
    limits,
    raft::{consistency::ConsistencyChecker, proposals::Waiter},
    refusal::{self, invalid},
};

/// A submit of one job.
pub(crate) fn alone(request: v1::SubmitJobRequest) -> Result<v1::SubmitJobsRequest, Refusal> {
    let spec = request
        .spec
        .ok_or_else(|| invalid("spec", "the job is missing", "send a JobSpec"))?;
    Ok(v1::SubmitJobsRequest {
        request_id: request.request_id,
        specs: vec![*spec],
        edges: Vec::new(),
    })
}

pub(crate) fn submit(
    context: &mut Context,
    (consistency, rate_limiter): (&ConsistencyChecker, &mut SubmitRateLimiter),
    origin: &CallOrigin,
    request: v1::SubmitJobsRequest,
) -> Result<Command, Refusal> {
    let mut command = submission(context, (consistency, rate_limiter), origin, request)?;
    store_parts(context, &origin.caller.name, &mut command)?;
    Ok(Command::SubmitJobs(command))
}

/// Sends the jobs of a submit that is too large for an entry ahead of it.
fn store_parts(context: &mut Context, owner: &str, submit: &mut SubmitJobs) -> Result<(), Refusal> {
    if submit.encoded_len() <= limits::MAX_COMMAND_BYTES {
        return Ok(());
    }
    let mut part = JobSubmissions::default();
    let mut bytes = 0;
    let mut parts = Vec::new();
    for job in std::mem::take(&mut submit.jobs) {
        // Tag and length of the job within its part.
        let size = job.encoded_len() + 8;
        if bytes + size > limits::MAX_PART_BYTES && !part.jobs.is_empty() {
            parts.push(std::mem::take(&mut part));
            bytes = 0;
        }
        bytes += size;
        part.jobs.push(job);
    }
    parts.push(part);
    let parts: Vec<(Bytes, blake3::Hash)> = parts
        .iter()
        .map(|part| {
            let data = Bytes::from(part.encode_to_vec());
            let hash = blake3::hash(&data);
            (data, hash)
        })
        .collect();
    // Nobody waits for the outcome of a part, so the owner's blob share is checked now. Parts that an earlier try of
    // this submit stored are not counted.
    let missing = parts
        .iter()
        .filter(|(_, hash)| context.state().blob(hash.as_bytes()).is_none());
    let bytes = missing.map(|(data, _)| data.len() as u64).sum();
    context.state().check_blobs(owner, bytes)?;
    for (data, hash) in parts {
        submit.parts.push(Bytes::copy_from_slice(hash.as_bytes()));
        let put = context.propose(put_blob(context.state(), owner, data), Waiter::Nobody);
        put.map_err(|_| refusal::overloaded("submits"))?;
    }
    Ok(())
}

fn submission(
    context: &Context,
    (consistency, rate_limiter): (&ConsistencyChecker, &mut SubmitRateLimiter),
    origin: &CallOrigin,
    mut request: v1::SubmitJobsRequest,
) -> Result<SubmitJobs, Refusal> {
    let mut effort = Effort::of_a_request();
    if request.specs.is_empty() || request.specs.len() > limits::JOBS_IN_A_SUBMIT {
        let message = format!(
            "{} jobs in one submit, 1 to {}",
            request.specs.len(),
            limits::JOBS_IN_A_SUBMIT
        );
        return Err(invalid("specs", message, "split them into several submits"));
    }
    let stamp = stamp(origin, &mut request, |request| &mut request.request_id);
    steps::check(&request.specs)?;
    let mut jobs = Vec::with_capacity(request.specs.len());
    for spec in request.specs {
        jobs.push(submission::admit(spec, context, Some(origin), &mut effort)?);
    }
    add_edges(&mut jobs, request.edges)?;
    let command = SubmitJobs {
        request: stamp,
        jobs,
        parts: Vec::new(),
    };
    let bytes = command.encoded_len();
    // A single job can't be split: it must fit into an entry.
    let largest = command
        .jobs
        .iter()
        .map(JobSubmission::encoded_len)
        .max()
        .unwrap_or_default();
    if bytes > limits::MAX_SUBMIT_BYTES
        || (bytes > limits::MAX_COMMAND_BYTES && largest > limits::MAX_PART_BYTES)
    {
        let message = match bytes > limits::MAX_SUBMIT_BYTES {
            true => format!(
                "the jobs take {bytes} bytes, {} at most",
                limits::MAX_SUBMIT_BYTES
            ),
            false => {
                format!(
                    "one job takes {largest} bytes, {} at most in a submit of this size",
                    limits::MAX_PART_BYTES
                )
            }
        };
        return Err(invalid(
            "specs",
            message,
            "split them into several submits; put large scripts on S3",
        ));
    }
    // A repeat of an accepted submit adds nothing to the log, and is answered with its jobs even now.
    let command = Command::SubmitJobs(command);
    let is_repeat = context.state().was_answered(&command);
    let Command::SubmitJobs(command) = command else {
        unreachable!("it was made above")
    };
    if !is_repeat {
        consistency.check_new_work(context)?;
        rate_limiter.take(
            context,
            &origin.caller.name,
            command.jobs.iter().map(|job| &*job.queue).collect(),
        )?;
    }
    Ok(command)
}

/// Adds the dependencies among the jobs of one request.
pub(crate) fn add_edges(
    jobs: &mut [JobSubmission],
    edges: Vec<v1::submit_jobs_request::Edge>,
) -> Result<(), Refusal> {
    for edge in edges {
        let known = edge.from < edge.to && (edge.to as usize) < jobs.len();
        if !known {
            let message = format!(
                "the edge from {} to {} is not from an earlier job",
                edge.from, edge.to
            );
            return Err(invalid(
                "edges",
                message,
                "list each job after its dependencies",
            ));
        }
        let on = Some(On::Position(edge.from));
        let condition = edge.condition;
        let exit_codes = edge.exit_codes;
        jobs[edge.to as usize]
            .after
            .push(proto::internal::Dependency {
                on,
                condition,
                exit_codes,
            });
    }
    Ok(())
}

/// Older rules know no owners of blobs.
fn put_blob(state: &State, owner: &str, data: Bytes) -> Command {
    Command::PutBlob(PutBlob {
        data,
        owner: if state.has(Feature::OwnerShares) {
            owner.to_owned()
        } else {
            String::new()
        },
    })
}

pub(crate) fn upload_blob(
    context: &Context,
    consistency: &ConsistencyChecker,
    origin: &CallOrigin,
    request: v1::UploadBlobRequest,
) -> Result<Command, Refusal> {
    consistency.check_new_work(context)?;
    if request.data.is_empty() || request.data.len() > limits::BLOB_BYTES {
        let message = format!("{} bytes, 1 to {}", request.data.len(), limits::BLOB_BYTES);
        return Err(invalid("data", message, "split it into several blobs"));
    }
    if archives::is_pin(&request.data) {
        return Err(invalid(
            "data",
            "it begins with bytes that the grid reserves",
            "upload it as an archive",
        ));
    }
    Ok(put_blob(context.state(), &origin.caller.name, request.data))
}

pub(crate) fn cancel(
    context: &Context,
    origin: &CallOrigin,
    mut request: v1::CancelJobRequest,
) -> Result<Command, Refusal> {
    if request.reason.len() > proto::limits::REASON_BYTES {
        let message = format!(
            "the reason has more than {} bytes",
            proto::limits::REASON_BYTES
        );
        return Err(invalid("reason", message, "shorten it"));
    }
    let stamp = stamp(origin, &mut request, |request| &mut request.request_id);
    let tasks = selected(context.state(), request.job_id, &request.ranges)?;
    if request.cascade && !tasks.is_empty() {
        let message = "`cascade` can't be used when cancelling single tasks";
        return Err(invalid(
            "cascade",
            message,
            "cancel the whole job, or leave `cascade` out",
        ));
    }
    if request.cascade && origin.caller.grant.is_some() {
        let state = context.state();
        let need = Permission::Jobs(Action::Stop, state.waiting_for(request.job_id));
        Rights::of(state, &origin.caller).check(&need, |job| state.whose(job))?;
    }
    let max_grace_ms = submission::duration_ms(request.grace.as_ref(), "grace")?;
    let v1::CancelJobRequest {
        job_id,
        reason,
        cascade,
        only_unstarted,
        ..
    } = request;
    Ok(Command::CancelTasks(CancelTasks {
        request: stamp,
        job_id,
        tasks,
        reason,
        cascade,
        max_grace_ms,
        only_unstarted,
    }))
}

pub(crate) fn requeue(
    context: &Context,
    origin: &CallOrigin,
    asked: v1::RequeueJobRequest,
) -> Result<Command, Refusal> {
    let tasks = selected(context.state(), asked.job_id, &asked.ranges)?;
    // Without this marker, the content would equal that of a cancel or a retry.
    let content = v1::RequeueJobRequest {
        request_id: "requeue".to_owned(),
        ..asked
    };
    let request = Some(stamp_as(origin, asked.request_id, &content));
    Ok(Command::RequeueTasks(RequeueTasks {
        request,
        job_id: content.job_id,
        tasks,
    }))
}

/// The ordinals of a selection. A job that isn't in the state yet may be in an entry on its way: the rules say then.
pub(crate) fn selected(
    state: &State,
    job: u64,
    ranges: &[IndexRange],
) -> Result<Vec<proto::internal::OrdinalRange>, Refusal> {
    // A job in the history can't be changed, so the selection doesn't matter: the rules give the answer.
    if ranges.is_empty() || state.gone(job).is_some() {
        return Ok(Vec::new());
    }
    let known = state
        .ranges(job)
        .ok_or_else(|| refusal::job_not_found(job))?;
    let tasks = select(job, known, ranges)?;
    let by_steps = tasks.iter().any(|range| range.stride() > 1);
    if !by_steps || (state.has(Feature::SteppedRanges) && !state.waits_by_task(job)) {
        return Ok(tasks);
    }
    proto::ranges::without_steps(&tasks).ok_or_else(|| {
        let why = if state.has(Feature::SteppedRanges) {
            "the array has element-wise dependencies"
        } else {
            "a coordinator's release doesn't support that many stepped ranges"
        };
        invalid(
            "ranges",
            format!("too many non-adjacent tasks: {why}"),
            "name fewer in one call",
        )
    })
}

pub(crate) fn set_hold(
    origin: &CallOrigin,
    request_id: String,
    job_id: u64,
    hold: bool,
) -> Command {
    let content = v1::HoldJobRequest {
        request_id: hold.to_string(),
        job_id,
    };
    Command::SetHold(SetHold {
        request: Some(stamp_as(origin, request_id, &content)),
        job_id,
        hold,
    })
}

pub(crate) fn remove(
    context: &mut Context,
    origin: &CallOrigin,
    asked: v1::RemoveJobRequest,
) -> Result<(), Refusal> {
    let job_id = asked.job_id;
    // Without this marker, the content would equal that of a cancel or a retry.
    let content = v1::RemoveJobRequest {
        request_id: "remove".to_owned(),
        job_id,
    };
    let request = Some(stamp_as(origin, asked.request_id, &content));
    context.propose(
        Command::RemoveJob(RemoveJob { request, job_id }),
        Waiter::Removal(origin.call),
    )
}

/// The tasks of an array that a selection names.
pub(crate) fn select(
    job: u64,
    array: &[IndexRange],
    selection: &[IndexRange],
) -> Result<Vec<proto::internal::OrdinalRange>, Refusal> {
    proto::ranges::select(array, selection).map_err(|unselected| match unselected {
        Unselected::Missing(index) => refusal::task_not_found(job, index),
        Unselected::Entangled => {
            let message = "too many ranges that overlap each other or the array's ranges";
            invalid(
                "ranges",
                message,
                "name the tasks in fewer ranges, or in several calls",
            )
        }
    })
}

/// The caller, request id and payload hash by which a repeat is recognized. The id is taken out of the request.
pub(crate) fn stamp<M: Wire>(
    origin: &CallOrigin,
    asked: &mut M,
    id: fn(&mut M) -> &mut String,
) -> Option<Request> {
    let id = std::mem::take(id(asked));
    Some(stamp_as(origin, id, asked))
}

fn stamp_as(origin: &CallOrigin, id: String, content: &impl Wire) -> Request {
    let hash = blake3::hash(&content.encode_to_vec());
    let Caller { name, address, .. } = &origin.caller;
    Request {
        owner: name.clone(),
        id,
        payload_hash: Bytes::copy_from_slice(hash.as_bytes()),
        from: address.clone(),
    }
}
