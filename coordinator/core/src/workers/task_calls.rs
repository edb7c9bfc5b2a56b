//! Calls that tasks make. A task has no certificate: its worker forwards the request and names the attempt, and the
//! call counts as made by the owner of the task's job.
//!
//! *Invariant*: a worker can act only for the owners of the attempts that it currently holds.

use proto::{
    ErrorReason,
    internal::{CallRequest, Caller, Grant, Refusal, TaskCall, call_request::Request},
    v1::{AttemptKey, ListOutputsRequest, ParentTask, Role},
};
use scheduler::{Instruction, State};

use crate::{
    auth::{access, certified},
    calls::CallOrigin,
    messages::CallId,
    refusal,
    workers::specs::Specs,
};

/// Unwraps a task's call into its caller and request. Refused unless `worker` currently holds the attempt.
pub(crate) fn unfold(
    (state, specs): (&State, &mut Specs),
    call: CallId,
    worker: &Caller,
    asked: TaskCall,
) -> Result<(CallOrigin, Request), Refusal> {
    let TaskCall {
        attempt: Some(key),
        request: Some(request),
    } = asked
    else {
        return Err(nothing_asked());
    };
    let mut request = request.request.ok_or_else(nothing_asked)?;
    if let (Request::GetFolders(asked), Some((owner, queue))) =
        (&mut request, state.whose(key.job_id))
    {
        queue.clone_into(&mut asked.queue);
        let session = certified::session_of(state, worker);
        // Accepted outputs are published whatever has become of their owner's roles, so no grant is checked.
        if session.is_some_and(|session| state.publication(session, &key).is_some()) {
            let caller = Caller {
                role: Role::Client.into(),
                name: owner.to_owned(),
                ..Caller::default()
            };
            return Ok((
                CallOrigin {
                    call,
                    caller,
                    parent: None,
                },
                request,
            ));
        }
    }
    let index = state.index_of(key.job_id, key.ordinal);
    let submitter = submitter_of(state, worker, &key)?;
    let caller = match &request {
        // A task's declared inputs are read with the full rights of the job's submitter.
        Request::ListOutputs(asked) if specs.reads_from(state, key.job_id, asked.job_id) => {
            submitter
        }
        Request::ListTasks(asked) if specs.reads_rows_of(state, key.job_id, asked.job_id) => {
            submitter
        }
        _ => Caller {
            grant: submitter.grant.map(|grant| Grant {
                task: true,
                ..grant
            }),
            ..submitter
        },
    };
    let parent = ParentTask {
        job_id: key.job_id,
        index: index.unwrap_or_default(),
        attempt: key.attempt,
    };
    Ok((
        CallOrigin {
            call,
            caller,
            parent: Some(parent),
        },
        request,
    ))
}

/// A worker of the first release lists a job's outputs without naming an attempt. This returns the call of an attempt
/// that the worker holds and that has these outputs as an input; [`unfold`] then checks it like any other.
pub(crate) fn of_input(
    (state, specs): (&State, &mut Specs),
    worker: &Caller,
    asked: ListOutputsRequest,
) -> Result<TaskCall, Refusal> {
    let held = certified::session_of(state, worker)
        .map(|session| state.instructions_of(session))
        .unwrap_or_default();
    let reader = held.into_iter().find_map(|instruction| match instruction {
        Instruction::Grant { key, .. } if specs.reads_from(state, key.job_id, asked.job_id) => {
            Some(key)
        }
        _ => None,
    });
    let Some(attempt) = reader else {
        let message = "no task of this worker has this job's outputs as an input";
        return Err(refusal::refusal(
            refusal::Code::PermissionDenied,
            ErrorReason::WrongRole,
            message,
            "use a client's certificate",
        ));
    };
    let request = CallRequest {
        request: Some(Request::ListOutputs(asked)),
    };
    Ok(TaskCall {
        attempt: Some(attempt),
        request: Some(Box::new(request)),
    })
}

/// The submitter of an attempt's job, which may itself be a task. Refused unless `worker` holds the attempt, or if the
/// submitter was revoked.
pub(crate) fn submitter_of(
    state: &State,
    worker: &Caller,
    key: &AttemptKey,
) -> Result<Caller, Refusal> {
    let over = || {
        let message = "the task that makes this call has ended, or has moved to another worker";
        let hint = "a process that outlives its task needs a certificate of its own";
        refusal::refusal(
            refusal::Code::PermissionDenied,
            ErrorReason::TaskIsOver,
            message,
            hint,
        )
    };
    certified::session_of(state, worker).ok_or_else(over)?;
    let owner = state.owner_leased_to(&worker.name, key).ok_or_else(over)?;
    let spec = state.spec(key.job_id).unwrap_or_default();
    let caller = Caller {
        address: worker.address.clone(),
        ..access::submitter(owner, &spec)
    };
    access::check_believed(state, &caller)?;
    Ok(caller)
}

/// Whether a node of a multi-node job asks to run a command beside a node of its own attempt, as `mpirun` and `srun`
/// do. This is the only command that a task may run in a task.
pub(crate) fn enters_own_job(state: &State, origin: &CallOrigin, request: &Request) -> bool {
    let (Some(node), Request::ExecTask(asked)) = (origin.parent, request) else {
        return false;
    };
    // The caller holds its lease, so its attempt is the latest of all nodes.
    asked.job_id == node.job_id
        && [0, node.attempt].contains(&asked.attempt)
        && state.nodes_of(node.job_id) > 0
}

fn nothing_asked() -> Refusal {
    refusal::invalid(
        "request",
        "a call of a release that this coordinator doesn't know",
        "upgrade it",
    )
}
