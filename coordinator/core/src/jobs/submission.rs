//! Converts a submitter's `JobSpec` to the scheduler's `JobSubmission`, and back.

mod array;
mod durations;
mod files;
mod gang;
mod image;
mod label;
mod mounts;
mod path;
mod project;
mod results;
mod texts;

use bytes::Bytes;
use proto::{
    ErrorReason,
    constraint::WORKER_LABEL,
    internal::{Dependency, JobSubmission, Refusal, dependency::On},
    legacy, limits,
    ranges::Effort,
    skew::NewField,
    v1::{JobSpec, Resources, TaskArray},
};

use self::{
    array::ranges,
    durations::{span, time_limit},
    files::{blobs, check_checkpoint, check_input, check_output, missing_of_server},
    path::{check_path, check_place},
};
pub(crate) use self::{durations::duration_ms, label::require_label};
use crate::{
    auth::authorization,
    calls::CallOrigin,
    core::context::Context,
    jobs::{archives, delay, reuse},
    refusal::{self, invalid},
};

/// Like [`read`], and refuses what no worker could ever run.
pub(crate) fn admit(
    spec: JobSpec,
    context: &Context,
    origin: Option<&CallOrigin>,
    effort: &mut Effort,
) -> Result<JobSubmission, Refusal> {
    let job = admit_any_size(spec, context, origin, effort)?;
    check_feasible(context, job.resources.as_ref(), &job.alternatives)?;
    Ok(job)
}

/// Like [`admit`], but accepts a job that is too large for every pool.
pub(crate) fn admit_any_size(
    mut spec: JobSpec,
    context: &Context,
    origin: Option<&CallOrigin>,
    effort: &mut Effort,
) -> Result<JobSubmission, Refusal> {
    if let Some(message) =
        NewField::of(&spec).and_then(|field| field.problem(context.state().rules_version()))
    {
        return Err(refusal::refusal(
            refusal::Code::FailedPrecondition,
            ErrorReason::RulesTooOld,
            message,
            NewField::HINT,
        ));
    }
    let names_worker = spec
        .constraints
        .iter()
        .any(|one| one.labels().any(|label| label == WORKER_LABEL));
    let by_name = NewField {
        name: WORKER_LABEL,
        rules: scheduler::Feature::WorkerNames.since(),
    };
    if let Some(message) = by_name
        .problem(context.state().rules_version())
        .filter(|_| names_worker)
    {
        return Err(refusal::refusal(
            refusal::Code::FailedPrecondition,
            ErrorReason::RulesTooOld,
            message,
            NewField::HINT,
        ));
    }
    spec.current_staging = context.state().has(scheduler::Feature::CompleteOutputs)
        && (!spec.outputs.is_empty() || spec.checkpoint.is_some() || spec.image.is_some());
    let needs_marker =
        !context.state().has(scheduler::Feature::LiteralBraces) && legacy::is_ambiguous(&spec);
    let owner = origin.map_or("", |origin| &origin.caller.name);
    let pins = archives::pins(owner, &spec);
    results::fill_prefixes(context.settings(), owner, &mut spec)?;
    let needs_current_worker = results::needs_current_worker(context.state(), &spec)
        || project::needs_current_worker(&spec)
        || image::needs_current_worker(&spec)
        || gang::needs_current_worker(&spec);
    let not_before_ms = delay::not_before_ms(spec.not_before.take(), context.wall_ms())?;
    let mut job = read(spec, &context.settings().grid_prefix, origin, effort)?;
    job.not_before_ms = not_before_ms;
    archives::hide_pins(context.state(), &mut job.blobs);
    job.blobs.extend(pins);
    if needs_current_worker {
        require_label(&mut job, proto::results::LABEL);
    }
    if needs_marker {
        let mut marked = job.spec.to_vec();
        legacy::mark_current(&mut marked);
        job.spec = marked.into();
    }
    Ok(job)
}

pub(crate) fn check_feasible(
    context: &Context,
    resources: Option<&Resources>,
    alternatives: &[Resources],
) -> Result<(), Refusal> {
    let ceilings = context.ceilings();
    let Some(resources) = resources.filter(|_| !ceilings.is_empty()) else {
        return Ok(());
    };
    scheduler::Pool::feasible(&ceilings, resources, alternatives).map_err(|message| {
        let hint = "ask for less, or add a pool with larger workers";
        refusal::refusal(
            refusal::Code::FailedPrecondition,
            ErrorReason::Infeasible,
            message,
            hint,
        )
    })
}

/// Checks what can be checked without the state, and takes the spec apart. No job may use objects below `grid_prefix`.
/// `effort` is a budget that all jobs of a request share.
pub(crate) fn read(
    mut spec: JobSpec,
    grid_prefix: &str,
    origin: Option<&CallOrigin>,
    effort: &mut Effort,
) -> Result<JobSubmission, Refusal> {
    // These two fields are always overwritten, so that a submitter can't forge them.
    spec.parent = origin.and_then(|origin| origin.parent);
    spec.grant = origin
        .map(|origin| authorization::encoded_grant(&origin.caller))
        .unwrap_or_default();
    if spec.takes_input && spec.array.is_some() {
        let message = "the tasks of an array can't share one standard input";
        return Err(invalid(
            "takes_input",
            message,
            "give them files, `--in`, or rows, `--each-line`",
        ));
    }
    if spec.command.is_empty() && spec.script.is_empty() && spec.image.is_none() {
        return Err(invalid(
            "command",
            "there is neither a command nor a script",
            "pass a command after `--`",
        ));
    }
    if spec
        .command
        .first()
        .is_some_and(|program| program.is_empty() && spec.script.is_empty())
    {
        return Err(invalid(
            "command",
            "the command is an empty string",
            "name a program",
        ));
    }
    // The size is checked before any text is parsed. Ranges and dependencies don't count; they are taken out later.
    let of_ranges = |array: &TaskArray| {
        array.encoded_len() - array.rows.as_ref().map_or(0, |rows| rows.encoded_len())
    };
    let apart = spec.array.as_ref().map_or(0, of_ranges)
        + spec
            .after
            .iter()
            .map(|edge| edge.encoded_len() + 8)
            .sum::<usize>();
    let bytes = spec.encoded_len();
    if bytes > limits::SPEC_BYTES + apart + 64 {
        return Err(too_large(bytes));
    }
    if spec.queue.is_empty() {
        spec.queue = "default".to_owned();
    }
    let asked = resources(spec.resources.take())?;
    spec.resources = Some(asked);
    texts::check(&spec)?;
    texts::check_placeholders(&spec)?;
    let has_mounts = mounts::check(&spec)?;
    gang::check(&spec)?;
    let runs_images = image::check(&spec, grid_prefix)?;
    project::check(&spec, grid_prefix)?;
    for input in &spec.inputs {
        check_input(input)?;
        check_place("inputs", &input.source, grid_prefix)?;
    }
    for output in &spec.outputs {
        check_output(output)?;
        if !output.to_grid {
            check_place("outputs", &output.prefix, grid_prefix)?;
        }
    }
    spec.checkpoint.iter().try_for_each(check_checkpoint)?;
    for file in &spec.files {
        check_path("files", &file.path)?;
        // A spec that was copied from a job that the caller may not read has sizes, but no hashes.
        if file
            .blob
            .as_ref()
            .is_some_and(|blob| blob.size > 0 && blob.chunk_hashes.is_empty())
        {
            let message = format!("file `{}` has a size but no content", file.path);
            return Err(invalid(
                "files",
                message,
                "upload the file, or take it from a job that you may read",
            ));
        }
    }
    if spec.reuse {
        reuse::check(&spec)?;
    }
    spec.hide_reuse_by_tag();
    if let Some(missing) = missing_of_server(&spec) {
        let message = format!("it names `{missing}`, which isn't among the job's files");
        return Err(invalid(
            "fork_server.files",
            message,
            "name 1 to 16 of the files that are uploaded with the job",
        ));
    }
    if let Some(length) = spec
        .fork_server
        .as_ref()
        .map(|server| server.group.len())
        .filter(|length| *length > 64)
    {
        return Err(invalid(
            "fork_server.group",
            format!("it has {length} bytes"),
            "give 64 at most",
        ));
    }
    let time_limit_ms = time_limit(spec.time_limit.as_ref(), "time_limit")?;
    let queue_time_limit_ms = time_limit(spec.queue_time_limit.as_ref(), "queue_time_limit")?;
    let total_time_limit_ms = time_limit(spec.total_time_limit.as_ref(), "total_time_limit")?;
    let alternatives = spec
        .alternatives
        .iter()
        .map(|one| resources(Some(*one)))
        .collect::<Result<Vec<Resources>, Refusal>>()?;
    spec.alternatives.clone_from(&alternatives);
    duration_ms(spec.grace.as_ref(), "grace")?;
    let retry = spec.retry.clone().unwrap_or_default();
    let min_backoff_ms = duration_ms(retry.min_backoff.as_ref(), "retry.min_backoff")?
        .unwrap_or(limits::MIN_BACKOFF_MS);
    let max_backoff_ms = duration_ms(retry.max_backoff.as_ref(), "retry.max_backoff")?
        .unwrap_or(limits::MAX_BACKOFF_MS.max(min_backoff_ms));
    if max_backoff_ms < min_backoff_ms {
        return Err(invalid(
            "retry.max_backoff",
            "the longest back-off is below the shortest",
            "swap the two",
        ));
    }
    let (ranges, is_array) = ranges(&mut spec, effort)?;
    let after = std::mem::take(&mut spec.after);
    let hold = std::mem::take(&mut spec.hold);
    let blobs = blobs(&spec);
    let mut submission = JobSubmission {
        name: spec.name.clone(),
        queue: spec.queue.clone(),
        labels: spec.labels.clone(),
        priority: spec.priority,
        resources: Some(asked),
        ranges,
        is_array,
        retries: retry.retries,
        min_backoff_ms,
        max_backoff_ms,
        at_most_once: spec.at_most_once,
        has_checkpoint: spec.checkpoint.is_some(),
        has_webhook: !spec.webhook.is_empty(),
        requeue_exit: spec.requeue_exit,
        max_running: spec.max_running,
        max_failures: spec.max_failures,
        max_cost_nanos: spec.max_cost_nanos,
        sequential: spec.sequential,
        has_outputs: !spec.outputs.is_empty(),
        hold,
        not_before_ms: None,
        after: after
            .into_iter()
            .map(|edge| Dependency {
                on: Some(On::JobId(edge.job_id)),
                condition: edge.condition,
                exit_codes: edge.exit_codes,
            })
            .collect(),
        blobs,
        alternatives,
        constraints: spec
            .constraints
            .iter()
            .cloned()
            .chain(runs_images)
            .chain(has_mounts)
            .chain(project::worker_constraint(&spec))
            .chain(legacy::worker_constraint(&spec))
            .collect(),
        licenses: spec.licenses.clone(),
        time_limit_ms,
        queue_time_limit_ms,
        total_time_limit_ms,
        retry_rules: retry.rules,
        ..JobSubmission::default()
    };
    gang::add_settings(
        &spec,
        duration_ms(spec.ready_time.as_ref(), "ready_time")?,
        &mut submission,
    );
    let spec = spec.encode_to_vec();
    if spec.len() > limits::SPEC_BYTES {
        return Err(too_large(spec.len()));
    }
    Ok(JobSubmission {
        spec: spec.into(),
        ..submission
    })
}

fn too_large(bytes: usize) -> Refusal {
    let message = format!(
        "the job takes {bytes} bytes, {} at most",
        limits::SPEC_BYTES
    );
    invalid(
        "spec",
        message,
        "put scripts and tables on S3 and stage them in with `--in`",
    )
}

/// The spec as it was submitted, with the resources that hold now.
pub(crate) fn write(spec: &Bytes, view: &scheduler::JobSubmissionView) -> Option<JobSpec> {
    let mut spec = JobSpec::decode(spec.clone()).ok()?;
    let terms = &view.terms;
    if terms.is_array {
        spec.array.get_or_insert_default().ranges = view.ranges.clone();
    }
    spec.grant = Bytes::new();
    spec.current_staging = false;
    spec.reveal_reuse();
    spec.resources = terms.resources;
    spec.alternatives.clone_from(&terms.alternatives);
    let limit = |limit_ms: u64| (limit_ms > 0).then(|| span(limit_ms));
    spec.time_limit = limit(terms.time_limit_ms);
    spec.queue_time_limit = limit(terms.queue_time_limit_ms);
    spec.total_time_limit = limit(terms.total_time_limit_ms);
    (spec.priority, spec.max_running, spec.max_failures) =
        (terms.priority, terms.max_running, terms.max_failures);
    spec.max_cost_nanos = terms.max_cost_nanos;
    spec.after = view.after.clone();
    spec.hold = view.held;
    Some(spec)
}

fn resources(asked: Option<Resources>) -> Result<Resources, Refusal> {
    let mut resources = asked.unwrap_or_default();
    if resources.cpu_milli == 0 {
        resources.cpu_milli = 1_000;
    }
    if resources.cpu_milli > limits::CPU_MILLI {
        return Err(invalid(
            "resources.cpu_milli",
            "more than 10^6 cpus",
            "give cpus from 0.001 to 1000000",
        ));
    }
    if resources.memory_mib > limits::MEMORY_MIB {
        return Err(invalid(
            "resources.memory_mib",
            "more than 4096T of memory",
            "give at most 4096T",
        ));
    }
    if resources.scratch_gib > limits::SCRATCH_GIB {
        return Err(invalid(
            "resources.scratch_gib",
            "more than 4096T of scratch",
            "give at most 4096T",
        ));
    }
    Ok(resources)
}

#[cfg(test)]
mod tests {
    use proto::v1::{Input, Output};

    use super::*;

    #[track_caller]
    fn check(source: &str, prefix: &str, refused: Option<&str>) {
        let spec = JobSpec {
            command: vec!["true".into()],
            inputs: vec![Input {
                source: source.into(),
                path: "in".into(),
                jobs_back: 0,
            }],
            outputs: vec![Output {
                glob: "*".into(),
                prefix: prefix.into(),
                ..Output::default()
            }],
            ..JobSpec::default()
        };
        let field = read(
            spec,
            "s3://dev/.millgrid/",
            None,
            &mut Effort::of_a_request(),
        )
        .err()
        .map(|refusal| refusal.field);
        assert_eq!(field.as_deref(), refused, "{source} {prefix}");
    }

    #[test]
    fn older_workers_never_see_reuse_beside_a_tag() {
        let pinned = format!("tool@sha256:{}", "0".repeat(64));
        for (reference, reuse, expected) in [
            ("tool:1", true, (false, true)),
            (pinned.as_str(), true, (true, false)),
            ("tool:1", false, (false, false)),
        ] {
            let spec = JobSpec {
                image: Some(proto::v1::Image {
                    reference: reference.into(),
                    ..Default::default()
                }),
                outputs: vec![Output {
                    glob: "*".into(),
                    prefix: "s3://dev/out/".into(),
                    ..Output::default()
                }],
                reuse,
                reuse_by_tag: true,
                ..JobSpec::default()
            };
            let taken = read(
                spec,
                "s3://dev/.millgrid/",
                None,
                &mut Effort::of_a_request(),
            )
            .expect("the job is valid");
            let stored = JobSpec::decode(taken.spec).expect("the spec was encoded");
            assert_eq!((stored.reuse, stored.reuse_by_tag), expected, "{reference}");
        }
    }

    #[test]
    fn a_job_has_no_business_in_the_grids_own_folder() {
        check("s3://dev/in/{index}", "s3://dev/out/{index}/", None);
        check(
            "s3://dev/.millgrid/logs/1/1",
            "s3://dev/out/",
            Some("inputs"),
        );
        check(
            "s3://dev/.millgrid/logs/{index}/",
            "s3://dev/out/",
            Some("inputs"),
        );
        check("s3://dev/x/../.millgrid/", "s3://dev/out/", Some("inputs"));
        check("s3://dev/in", "s3://dev/.millgrid/{job}-", Some("outputs"));
        // A parent prefix or a placeholder passes here; the worker checks the actual keys.
        check("s3://dev/", "s3://dev/.mill", None);
        check("s3://dev/{index}/logs/", "s3://dev/.millgrid{index}/", None);
        check("job:41/.millgrid/x", "s3://dev/", None);
        // A row may have the whole address.
        check("{index}", "s3://dev/", None);
        check("x{index}", "s3://dev/", Some("inputs"));
        check("{{index}}", "s3://dev/", Some("inputs"));
    }
}
