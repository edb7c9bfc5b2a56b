//! Who may reach a job's place for results. Fronts do the work on S3 (`docs/design/results.md`).

use proto::{
    ErrorReason,
    folders::Use,
    internal::{FindResultsRequest, Refusal, ResultPlace, call_response::Response},
    limits::DEPENDENTS_LOOKED_AT,
    results::{FAILED, job_prefix},
    v1::JobSpec,
};
use scheduler::State;

use crate::{
    auth::audit,
    calls::CallOrigin,
    core::context::Context,
    history::History,
    jobs::{
        requests::select,
        sources::{self, Deletion},
    },
    refusal::{self, Code, refusal},
    settings::Settings,
    workers::specs::Specs,
};

pub(crate) fn find(
    context: &Context,
    history: &History,
    origin: &CallOrigin,
    asked: &FindResultsRequest,
) -> Result<Response, Refusal> {
    let job = asked.job_id;
    let state = history.state_for(context, origin.call, asked.job_id);
    select(
        job,
        state
            .ranges(job)
            .ok_or_else(|| refusal::job_not_found(job))?,
        &asked.ranges,
    )?;
    place_of(context.settings(), state, job).map(Response::ResultPlace)
}

/// Refuses to delete files that a job may still write or read, and puts the deletion into the audit log.
pub(crate) fn allow_delete(
    context: &mut Context,
    history: &History,
    specs: &mut Specs,
    origin: &CallOrigin,
    job: u64,
) -> Result<Response, Refusal> {
    let place = place_of(
        context.settings(),
        history.state_for(context, origin.call, job),
        job,
    )?;
    let state = context.state();
    if !state.job_has_ended(job) {
        return Err(refusal(
            Code::FailedPrecondition,
            ErrorReason::JobNotEnded,
            format!("job {job} has not ended"),
            &format!("wait for it with `millgrid wait {job}`, or cancel it"),
        ));
    }
    sources::check_unread(state, &place.owner, job, Deletion::Results)?;

    // A dependent job may also name this one through a placeholder.
    let is_own = |other: u64| {
        state
            .whose(other)
            .is_some_and(|(owner, _)| owner == place.owner)
    };
    let reads = |other: &u64| is_own(*other) && specs.reads_from(state, *other, job);
    if let Some(reader) = state
        .open_dependents(job)
        .take(DEPENDENTS_LOOKED_AT)
        .find(reads)
    {
        return Err(sources::still_needed(job, reader));
    }
    audit::note(
        context,
        &origin.caller,
        "",
        "DeleteResults",
        &format!("job {job}"),
        "",
    );
    Ok(Response::ResultPlace(place))
}

fn place_of(settings: &Settings, state: &State, job: u64) -> Result<ResultPlace, Refusal> {
    let Settings {
        folders,
        grid_prefix,
        cluster_id,
        ..
    } = settings;
    let (owner, queue) = state
        .whose(job)
        .ok_or_else(|| refusal::job_not_found(job))?;
    let JobSpec {
        outputs,
        checkpoint,
        ..
    } = state
        .spec(job)
        .and_then(|spec| JobSpec::decode(spec).ok())
        .unwrap_or_default();
    let has_store = !grid_prefix.is_empty();
    let has_checkpoints = has_store && checkpoint.is_some();
    let task_ranges = state.ranges(job).filter(|_| has_checkpoints);

    // The owner may have lost a `data_write` prefix since the submit.
    let is_open = |url: &&str| {
        (has_store && url.starts_with(grid_prefix))
            || folders.of(owner, queue).allow(Use::Write, url)
    };
    let parent = outputs
        .iter()
        .find(|output| output.to_grid)
        .and_then(|output| output.prefix.strip_suffix("{job}/{index}/"));
    Ok(ResultPlace {
        owner: owner.to_owned(),
        published: parent
            .filter(is_open)
            .map(|parent| format!("{parent}{job}/"))
            .unwrap_or_default(),
        failed: if has_store && !outputs.is_empty() {
            job_prefix(FAILED, owner, cluster_id, job)
        } else {
            String::new()
        },
        grid_prefix: grid_prefix.clone(),
        checkpoints: if has_checkpoints {
            format!("checkpoints/{cluster_id}/{job}/")
        } else {
            String::new()
        },
        task_ranges: task_ranges.unwrap_or_default().to_vec(),
    })
}
