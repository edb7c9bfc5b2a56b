//! The grid's place for results: its choice at the submit, and who may reach it. Fronts do the work on S3
//! (`docs/design/results.md`).
//!
//! *Invariant*: only [`fill_prefixes`] sets the prefix of an output with `to_grid`, so a front may sign URLs below it.

use proto::{
    ErrorReason,
    folders::Use,
    internal::{FindResultsRequest, Refusal, ResultPlace, call_response::Response},
    limits::DEPENDENTS_LOOKED_AT,
    results::{FAILED, PUBLISHED, job_prefix},
    v1::{Input, JobSpec},
};
use scheduler::{Feature, State};

use crate::{
    Settings,
    auth::{audit, authorization},
    calls::CallOrigin,
    core::context::Context,
    history::History,
    jobs::requests::select,
    refusal::{self, Code, refusal},
    workers::grants::Specs,
};

/// Sets the prefix of the outputs that go to the grid's place.
pub(crate) fn fill_prefixes(settings: &Settings, owner: &str, spec: &mut JobSpec) -> Result<(), Refusal> {
    if !spec.outputs.iter().any(|output| output.to_grid) {
        return Ok(());
    }
    let Settings { folders, grid_prefix, cluster_id, .. } = settings;
    // The queue's name isn't validated yet, and one that is too long is refused later.
    let queue = format!("{:.1$}", authorization::queue_of(spec), proto::limits::QUEUE_NAME_BYTES);
    let place = match folders.home_of(owner, &queue) {
        Some(home) => format!("{home}{PUBLISHED}{cluster_id}/{{job}}/"),
        None if grid_prefix.is_empty() => {
            let message = "this grid has no S3 prefix in which to keep results";
            let hint = "name a destination, `--out GLOB=s3://BUCKET/PREFIX/`, or set the coordinators' `grid_prefix`";
            return Err(refusal(Code::FailedPrecondition, ErrorReason::NoResultStore, message, hint));
        }
        None => format!("{grid_prefix}{}", job_prefix(PUBLISHED, owner, cluster_id, "{job}")),
    };
    // A spec with more prefixes is refused for its size.
    let most = proto::limits::SPEC_BYTES / place.len() + 1;
    for output in spec.outputs.iter_mut().filter(|output| output.to_grid).take(most) {
        output.prefix = format!("{place}{{index}}/");
    }
    Ok(())
}

/// Whether a job writes to the grid's place, may read from it, or takes all outputs of a job. Older workers can do none of
/// these.
pub(crate) fn needs_current_worker(state: &State, spec: &JobSpec) -> bool {
    let is_new = |input: &Input| {
        let takes_all = input.source.split_once('/').is_some_and(|(job, path)| !job.contains('.') && path.is_empty());
        let job = authorization::output_of(&input.source);
        input.jobs_back > 0 || job.is_some_and(|job| takes_all || state.needs_results_label(job))
    };
    state.has(Feature::ResultsLabel)
        && (spec.outputs.iter().any(|output| output.to_grid) || spec.inputs.iter().any(is_new))
}

pub(crate) fn find(
    context: &Context,
    history: &History,
    asker: &CallOrigin,
    asked: &FindResultsRequest,
) -> Result<Response, Refusal> {
    let (job, state) = (asked.job_id, history.state_for(context, asker.call, asked.job_id));
    select(job, state.ranges(job).ok_or_else(|| refusal::job_not_found(job))?, &asked.ranges)?;
    place_of(context.settings(), state, job).map(Response::ResultPlace)
}

/// Refuses to delete files that a job may still write or read, and puts the deletion into the audit log.
pub(crate) fn allow_delete(
    context: &mut Context,
    history: &History,
    specs: &mut Specs,
    asker: &CallOrigin,
    job: u64,
) -> Result<Response, Refusal> {
    let place = place_of(context.settings(), history.state_for(context, asker.call, job), job)?;
    let state = context.state();
    let in_use = |reason, message: String, user: u64| {
        let hint = format!("wait for it with `millgrid wait {user}`, or cancel it");
        Err(refusal(Code::FailedPrecondition, reason, message, &hint))
    };
    if !state.job_has_ended(job) {
        return in_use(ErrorReason::JobNotEnded, format!("job {job} has not ended"), job);
    }
    // Another owner's job must not keep this owner's quota full.
    let is_own = |other: u64| state.whose(other).is_some_and(|(owner, _)| owner == place.owner);
    let reads = |other: &u64| is_own(*other) && specs.reads_from(state, *other, job);
    if let Some(reader) = state.open_dependents(job).take(DEPENDENTS_LOOKED_AT).find(reads) {
        return in_use(ErrorReason::JobNeeded, format!("job {reader} still needs the results of job {job}"), reader);
    }
    audit::note(context, &asker.caller, "", "DeleteResults", &format!("job {job}"), "");
    Ok(Response::ResultPlace(place))
}

fn place_of(settings: &Settings, state: &State, job: u64) -> Result<ResultPlace, Refusal> {
    let Settings { folders, grid_prefix, cluster_id, .. } = settings;
    let (owner, queue) = state.whose(job).ok_or_else(|| refusal::job_not_found(job))?;
    let outputs = state.spec(job).and_then(|spec| JobSpec::decode(spec).ok()).unwrap_or_default().outputs;
    let has_store = !grid_prefix.is_empty();
    // The owner may have lost a `data_write` prefix since the submit.
    let is_open =
        |url: &&str| (has_store && url.starts_with(grid_prefix)) || folders.of(owner, queue).allow(Use::Write, url);
    let parent =
        outputs.iter().find(|output| output.to_grid).and_then(|output| output.prefix.strip_suffix("{job}/{index}/"));
    Ok(ResultPlace {
        owner: owner.to_owned(),
        published: parent.filter(is_open).map(|parent| format!("{parent}{job}/")).unwrap_or_default(),
        failed: if has_store && !outputs.is_empty() {
            job_prefix(FAILED, owner, cluster_id, job)
        } else {
            String::new()
        },
        grid_prefix: grid_prefix.clone(),
    })
}
