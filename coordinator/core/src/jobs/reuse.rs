//! The validation of jobs that ask for `reuse`. Workers decide what is reused (`docs/guide/reuse.md`).

use std::collections::BTreeMap;

use proto::{
    internal::Refusal,
    limits,
    v1::{Ended, JobSpec, Report, report_item::Item},
};
use scheduler::{Feature, State};

use crate::refusal::invalid;

const NOT_RECORDED: &str = "not recorded for reuse: its worker is too old, it resumed a checkpoint, or its inputs had no stable version";

/// Refuses a job with `reuse` whose result is not its outputs, or depends on something that has no version.
pub(crate) fn check(spec: &JobSpec) -> Result<(), Refusal> {
    if spec.outputs.is_empty() {
        let message = "only outputs are reused, and the job has none";
        return Err(invalid(
            "reuse",
            message,
            "name its results with `--out GLOB`",
        ));
    }
    if !spec.mounts.is_empty() {
        let message = "a mounted directory has no version, so a change in it would go unnoticed";
        return Err(invalid("reuse", message, "pass the files with `--in`"));
    }
    if spec.takes_input || spec.answers {
        let message =
            "a task that is reused neither reads standard input nor answers on standard output";
        return Err(invalid(
            "reuse",
            message,
            "pass files with `--in` and `--out`",
        ));
    }
    Ok(())
}

/// Clears the fields of a worker's report at which a member of an older release would stop. Where a task with `reuse` has run
/// without a key, as on a worker of an older release, its end gets a detail that says so.
pub(crate) fn fit_report(state: &State, session: u64, report: &mut Report) {
    let mut asked = BTreeMap::new();
    let asks = |job| {
        state
            .spec(job)
            .and_then(|spec| JobSpec::decode(spec).ok())
            .is_some_and(|spec| spec.wants_reuse())
    };
    for item in &mut report.items {
        let Some(Item::Ended(Ended {
            manifest: Some(manifest),
            detail,
            ..
        })) = &mut item.item
        else {
            continue;
        };
        if state.has(Feature::CompleteOutputs) {
            manifest.not_reused.truncate(
                manifest
                    .not_reused
                    .floor_char_boundary(limits::DETAIL_BYTES),
            );
        } else {
            (manifest.not_reused, manifest.key_fingerprints) = Default::default();
        }
        if !state.has(Feature::Reuse) {
            (manifest.reuse_key, manifest.reused_job_id) = Default::default();
        } else if manifest.entry_count > 0
            && manifest.reuse_key.is_empty()
            && let Some(key) = item.attempt.filter(|key| state.holds(session, key))
            && *asked.entry(key.job_id).or_insert_with(|| asks(key.job_id))
        {
            NOT_RECORDED.clone_into(detail);
        }
    }
}
