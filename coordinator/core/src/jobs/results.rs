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

/// Refuses to delete files that a job of their owner may still write or read, and puts the deletion into the audit log.
pub(crate) fn allow_delete(
    context: &mut Context,
    history: &History,
    specs: &mut Specs,
    origin: &CallOrigin,
    job: u64,
) -> Result<Response, Refusal> {
    let state_with_job = history.state_for(context, origin.call, job);
    let place = place_of(context.settings(), state_with_job, job)?;

    let state = context.state();
    if !state.job_has_ended(job) {
        let message = format!("job {job} has not ended");
        let hint = format!("wait for it with `millgrid wait {job}`, or cancel it");
        return Err(refusal(
            Code::FailedPrecondition,
            ErrorReason::JobNotEnded,
            message,
            &hint,
        ));
    }

    sources::check_unread(state, &place.owner, job, Deletion::Results)?;
    check_no_dependent_reads(state, specs, &place.owner, job)?;

    let target = format!("job {job}");
    audit::note(context, &origin.caller, "", "DeleteResults", &target, "");

    Ok(Response::ResultPlace(place))
}

/// Refuses if a dependent job of the same owner reads from this one, which it may name through a placeholder.
fn check_no_dependent_reads(
    state: &State,
    specs: &mut Specs,
    owner: &str,
    job: u64,
) -> Result<(), Refusal> {
    for dependent in state.open_dependents(job).take(DEPENDENTS_LOOKED_AT) {
        let has_same_owner = state
            .whose(dependent)
            .is_some_and(|(other, _)| other == owner);
        if has_same_owner && specs.reads_from(state, dependent, job) {
            return Err(sources::still_needed(job, dependent));
        }
    }
    Ok(())
}

fn place_of(settings: &Settings, state: &State, job: u64) -> Result<ResultPlace, Refusal> {
    let (owner, queue) = state
        .whose(job)
        .ok_or_else(|| refusal::job_not_found(job))?;
    let spec = state
        .spec(job)
        .and_then(|spec| JobSpec::decode(spec).ok())
        .unwrap_or_default();

    let mut place = ResultPlace {
        owner: owner.to_owned(),
        grid_prefix: settings.grid_prefix.clone(),
        ..ResultPlace::default()
    };

    if let Some(parent) = parent_of_published(&spec)
        && may_write(settings, owner, queue, parent)
    {
        place.published = format!("{parent}{job}/");
    }

    let cluster_id = &settings.cluster_id;
    let has_store = !settings.grid_prefix.is_empty();
    if has_store && !spec.outputs.is_empty() {
        place.failed = job_prefix(FAILED, owner, cluster_id, job);
    }
    if has_store && spec.checkpoint.is_some() {
        place.checkpoints = format!("checkpoints/{cluster_id}/{job}/");
        place.task_ranges = state.ranges(job).unwrap_or_default().to_vec();
    }

    Ok(place)
}

/// The prefix that holds the job's own prefix for results, if one of its outputs goes to the grid's place.
fn parent_of_published(spec: &JobSpec) -> Option<&str> {
    let output = spec.outputs.iter().find(|output| output.to_grid)?;
    output.prefix.strip_suffix("{job}/{index}/")
}

/// Whether a prefix is still open to a job. Its owner may have lost a `data_write` prefix since the submit.
fn may_write(settings: &Settings, owner: &str, queue: &str, url: &str) -> bool {
    let grid_prefix = &settings.grid_prefix;
    let is_in_store = !grid_prefix.is_empty() && url.starts_with(grid_prefix);

    is_in_store || settings.folders.of(owner, queue).allow(Use::Write, url)
}
