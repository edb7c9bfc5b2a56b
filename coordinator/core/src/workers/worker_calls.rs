//! A worker's calls outside its session's stream. They are limited to the needs of the tasks that it holds.

use proto::{
    internal::{Refusal, call_response::Response},
    v1::{CheckSecretsRequest, CheckSecretsResponse, FetchBlobRequest, FetchBlobResponse, JobSpec},
};

use crate::{
    auth::{authorization, certified},
    calls::CallOrigin,
    core::context::Context,
    refusal,
    workers::task_calls,
};

/// A worker asks for a blob of a job.
pub(crate) fn fetch_blob(
    context: &Context,
    origin: &CallOrigin,
    request: &FetchBlobRequest,
) -> Result<Response, Refusal> {
    let held = context.state().jobs_held_by(&origin.caller.name);
    let needed = certified::session_of(context.state(), &origin.caller).is_some()
        && held
            .into_iter()
            .any(|job| context.state().refers_to(job, &request.hash));
    let missing = || {
        refusal::not_found(
            "hash",
            "no task of this worker needs such a blob",
            "upload it again with the job",
        )
    };
    let data = context
        .state()
        .blob(&request.hash)
        .filter(|_| needed)
        .ok_or_else(missing)?;
    Ok(Response::FetchBlob(FetchBlobResponse { data }))
}

/// A worker asks whether a task may have the secrets that its job names: they may have been taken back since the submit.
pub(crate) fn check_secrets(
    context: &Context,
    origin: &CallOrigin,
    request: &CheckSecretsRequest,
) -> Result<Response, Refusal> {
    let key = request
        .attempt
        .ok_or_else(|| refusal::invalid("attempt", "no attempt is named", "name one"))?;
    let submitter = task_calls::submitter_of(context.state(), &origin.caller, &key)?;
    let spec = context
        .state()
        .spec(key.job_id)
        .and_then(|spec| JobSpec::decode(spec).ok())
        .unwrap_or_default();
    // Tasks never get the webhook, so its revocation must not fail them.
    authorization::check_secrets(
        context.state(),
        &submitter,
        &JobSpec {
            webhook: String::new(),
            ..spec
        },
    )?;
    Ok(Response::CheckSecrets(CheckSecretsResponse {}))
}
