//! A worker's calls outside its session's stream. They are limited to the needs of the tasks that it holds.

use proto::{
    internal::{Refusal, call_response::Response},
    v1::{CheckSecretsRequest, CheckSecretsResponse, FetchBlobRequest, FetchBlobResponse, JobSpec},
};

use crate::{calls::Asker, certified, core::desk::Desk, refusal, rights, task_calls};

/// A worker asks for a blob of a job.
pub(crate) fn fetch_blob(desk: &Desk, asker: &Asker, request: &FetchBlobRequest) -> Result<Response, Refusal> {
    let held = desk.state().jobs_held_by(&asker.caller.name);
    let needed = certified::session_of(desk.state(), &asker.caller).is_some()
        && held.into_iter().any(|job| desk.state().refers_to(job, &request.hash));
    let missing =
        || refusal::not_found("hash", "no task of this worker needs such a blob", "upload it again with the job");
    let data = desk.state().blob(&request.hash).filter(|_| needed).ok_or_else(missing)?;
    Ok(Response::FetchBlob(FetchBlobResponse { data }))
}

/// A worker asks whether a task may have the secrets that its job names: they may have been taken back since the submit.
pub(crate) fn check_secrets(desk: &Desk, asker: &Asker, request: &CheckSecretsRequest) -> Result<Response, Refusal> {
    let key = request.attempt.ok_or_else(|| refusal::invalid("attempt", "no attempt is named", "name one"))?;
    let submitter = task_calls::submitter_of(desk.state(), &asker.caller, &key)?;
    let spec = desk.state().spec(key.job_id).and_then(|spec| JobSpec::decode(spec).ok()).unwrap_or_default();
    rights::check_secrets(desk.state(), &submitter, &spec)?;
    Ok(Response::CheckSecrets(CheckSecretsResponse {}))
}
