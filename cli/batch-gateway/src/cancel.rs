//! `CancelJob` and `TerminateJob`, and their bulk forms.

use futures::future::join_all;
use proto::v1;
use serde_json::{Value, json};

use super::{
    Call,
    error::{ApiResult, Service, ensure},
    job::BatchJob,
    json::shapes,
    names::{JobId, Part},
};

/// The tasks that an operation stops.
#[derive(Clone, Copy, PartialEq)]
pub enum Scope {
    Unstarted,
    All,
}

shapes! {
    pub struct StopJob {
        job_id: String,
        reason: String,
    }

    pub struct StopJobs {
        jobs: Vec<String>,
        reason: String,
    }
}

pub async fn one(call: &Call, scope: Scope, request: StopJob) -> ApiResult<Value> {
    stop(call, scope, &request.job_id, &request.reason)
        .await
        .map(|()| json!({}))
}

pub async fn many(call: &Call, scope: Scope, request: StopJobs) -> ApiResult<Value> {
    ensure(
        (1..=50).contains(&request.jobs.len()),
        "jobs",
        "must have 1 to 50 job IDs",
    )?;
    let results = join_all(
        request
            .jobs
            .iter()
            .map(|id| stop(call, scope, id, &request.reason)),
    )
    .await;
    let mut successful = Vec::new();
    let mut errors = Vec::new();
    for (id, result) in request.jobs.iter().zip(results) {
        match result {
            Ok(()) => successful.push(id),
            Err(error) => {
                errors.push(json!({ "job": id, "code": error.code(Service::Batch).1, "message": error.message }))
            }
        }
    }
    Ok(json!({ "successful": successful, "errors": errors }))
}

/// As on AWS, this succeeds for a job that has finished or doesn't exist.
async fn stop(call: &Call, scope: Scope, id: &str, reason: &str) -> ApiResult<()> {
    ensure(!id.is_empty(), "jobId", "must not be empty")?;
    // Any other text, such as a UUID from AWS, names no job here.
    let Some(id) = JobId::parse(id) else {
        return ensure(!reason.is_empty(), "reason", "must not be empty");
    };
    if BatchJob::fetch(call, &[id])
        .await?
        .iter()
        .all(|job| job.status().is_final())
    {
        return Ok(());
    }
    let index = id.index().filter(|_| id.part != Part::Node(0));
    let request = v1::CancelJobRequest {
        job_id: id.job,
        ranges: index
            .map(|index| v1::IndexRange {
                first: index,
                last: index,
                step: 1,
            })
            .into_iter()
            .collect(),
        reason: reason[..reason.floor_char_boundary(proto::limits::REASON_BYTES)].to_owned(),
        only_unstarted: scope == Scope::Unstarted,
        ..Default::default()
    };
    call.grid.jobs().cancel(request).await?;
    Ok(())
}
