//! `InspectJobs`: the answers of `GetJob`, `ListTasks` and `ExplainJob` for many jobs at once.

use prost::Message;
use proto::{
    internal::{Refusal, call_response::Response},
    limits::INSPECTED_JOBS,
    v1::{
        self, JobState, TaskState, inspect_jobs_request::Target, inspect_jobs_response::Inspection,
    },
};

use crate::{
    auth::authorization::{Action, Rights},
    calls::CallOrigin,
    core::context::Context,
    history::{self, History},
    jobs::queries,
    limits,
    pools::Needs,
    refusal::invalid,
    workers::sessions::Sessions,
};

/// Inspects targets in order, until the answer is large or has taken much work.
pub(crate) fn inspect(
    context: &Context,
    history: &History,
    leader: (&Sessions, &Needs),
    origin: &CallOrigin,
    targets: &[Target],
) -> Result<Response, Refusal> {
    if targets.len() > INSPECTED_JOBS {
        let message = format!("{} targets, {INSPECTED_JOBS} at most", targets.len());
        return Err(invalid("targets", message, "split them into several calls"));
    }
    let mut inspections = Vec::new();
    let mut bytes = 0;
    let mut steps = 0;
    for target in history::inspectable(context.state(), targets) {
        let inspection = inspect_one(context, history, leader, origin, target).unwrap_or_default();
        bytes += inspection.encoded_len();
        steps += inspection
            .explanation
            .as_ref()
            .map_or(0, |explanation| steps_of(context, explanation));
        inspections.push(inspection);
        if bytes >= limits::MAX_INSPECTION_BYTES || steps >= limits::MAX_INSPECTION_STEPS {
            break;
        }
    }
    Ok(Response::InspectJobs(v1::InspectJobsResponse {
        inspections,
    }))
}

/// `None` if the target doesn't exist, or the caller may not see it.
fn inspect_one(
    context: &Context,
    history: &History,
    leader: (&Sessions, &Needs),
    origin: &CallOrigin,
    &Target { job_id, index }: &Target,
) -> Option<Inspection> {
    let state = history.state_for(context, origin.call, job_id);
    let whose = state.whose(job_id)?;
    if !Rights::of(context.state(), &origin.caller).may(Action::See, whose) {
        return None;
    }

    let ranges = state.ranges(job_id)?;
    let ordinal = match index {
        Some(index) => Some(proto::ranges::ordinal_of(ranges, index)?),
        None => None,
    };
    // A target that is a whole job shows its first task.
    let task = state.task(job_id, ordinal.unwrap_or(0), true)?;
    let job = queries::job_with_spec(context, history, origin, job_id)?;

    let is_waiting = match index {
        Some(_) => matches!(task.state(), TaskState::Waiting | TaskState::Queued),
        None => matches!(job.state(), JobState::Waiting | JobState::Queued),
    };
    let mut explanation = None;
    if is_waiting {
        let request = v1::ExplainJobRequest { job_id, index };
        explanation = queries::explain(context, history, leader, origin, &request).ok();
    }

    let mut infeasibility = None;
    if let Some(explanation) = &explanation
        && explanation.state() == TaskState::Queued
    {
        let (sessions, _) = leader;
        let absent = sessions.absent_workers(context.state(), context.now_ms());
        let ceilings = &context.settings().pools;
        infeasibility = state.infeasibility(job_id, ordinal, ceilings, absent.as_deref());
    }

    Some(Inspection {
        job: Some(job),
        task: Some(task),
        explanation,
        infeasibility,
    })
}

/// The approximate work behind an explanation, which counts the jobs ahead and looks at every worker and its tasks.
fn steps_of(context: &Context, explanation: &v1::Explanation) -> usize {
    const STEPS_PER_WORKER: usize = 20;
    /// A job that is further back than this has no position.
    const COUNTED_AHEAD: u64 = 50_000;
    let ahead = explanation
        .ahead
        .map_or(0, |_| explanation.position.unwrap_or(COUNTED_AHEAD));
    ahead as usize + context.state().sessions().len() * STEPS_PER_WORKER
}
