//! The validation of jobs that run on a terminal.

use proto::{internal::Refusal, v1::JobSpec};

use crate::refusal::invalid;

const ONE_TASK: &str =
    "run a single task, or open a shell in a running one with `millgrid task exec JOB.INDEX`";
const LEAVE_OUT: &str = "leave out one of them";

/// Refuses a job with a terminal unless it is one task with one attempt, and makes it run at most once: its client
/// attaches to that attempt alone.
pub(super) fn admit(spec: &mut JobSpec) -> Result<(), Refusal> {
    if spec.terminal.is_none() {
        return Ok(());
    }

    let has_retries = spec.retry.as_ref().is_some_and(|retry| retry.retries > 0);
    let is_reused = spec.reuse || spec.reuse_by_row;
    #[rustfmt::skip]
    let conflicts = [
        (spec.array.is_some(), "can't be an array", ONE_TASK),
        (spec.nodes > 0, "can't be a multi-node job", ONE_TASK),
        (has_retries, "runs only once, so it can't have `--retries`", "pass `--retries 0`"),
        (spec.checkpoint.is_some(), "runs only once, so it can't have `--checkpoint`", LEAVE_OUT),
        (spec.requeue_exit != 0, "runs only once, so it can't have `--requeue-exit`", LEAVE_OUT),
        (spec.max_cost_nanos > 0, "can't be requeued, so it can't have `--max-cost`", "limit it with `--time`"),
        (is_reused, "depends on what you type, so it can't have `--reuse`", LEAVE_OUT),
        (spec.takes_input, "reads from that terminal, so it can't have `takes_input`", LEAVE_OUT),
        (spec.stall.is_some(), "waits for you in silence, so it can't have `--stall`", "limit it with `--time`"),
        (spec.answers, "has no log, so it can't have `answers`", LEAVE_OUT),
        (spec.fork_server.is_some(), "can't start from a fork server", LEAVE_OUT),
    ];
    if let Some((_, problem, hint)) = conflicts.into_iter().find(|(applies, ..)| *applies) {
        let message = format!("a job with a terminal {problem}");
        return Err(invalid("terminal", message, hint));
    }

    spec.at_most_once = true;
    Ok(())
}
