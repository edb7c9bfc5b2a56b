//! The jobs that a retry may name, and the tasks that it selects.

use proto::{
    ErrorReason,
    internal::{OrdinalRange, Refusal},
    v1::IndexRange,
};
use scheduler::State;

use crate::{
    jobs::requests::selected,
    refusal::{Code, refusal},
    workers::specs::Specs,
};

/// Refuses to retry a job that read its submitter's standard input or terminal.
pub(crate) fn check_input(state: &State, specs: &mut Specs, job_id: u64) -> Result<(), Refusal> {
    let (source, hint) = if specs.takes_input(state, job_id) {
        ("standard input", "run it again, with its input")
    } else if specs.has_terminal(state, job_id) {
        ("terminal", "run it again with `millgrid run --tty`")
    } else {
        return Ok(());
    };

    Err(refusal(
        Code::FailedPrecondition,
        ErrorReason::InputGone,
        format!("the {source} of job {job_id} is gone"),
        hint,
    ))
}

/// The tasks that a retry names, or else those whose twins in the jobs of `wait_again_for` run again. Empty means all.
pub(crate) fn tasks_to_retry(
    state: &State,
    job_id: u64,
    ranges: &[IndexRange],
    wait_again_for: &[u64],
) -> Result<Vec<OrdinalRange>, Refusal> {
    if !ranges.is_empty() {
        return selected(state, job_id, ranges);
    }

    match state.tasks_behind_retried_twins(job_id, wait_again_for) {
        None => Ok(Vec::new()),
        Some(tasks) if tasks.is_empty() => Err(refusal(
            Code::FailedPrecondition,
            ErrorReason::NothingToRetry,
            format!("no task of job {job_id} waits for a task that runs again"),
            "",
        )),
        Some(tasks) => Ok(tasks),
    }
}
