//! Warnings when an awaited job is blocked, by a budget, its cost limit or the task that waits for it, or when it fails slowly.

use std::{convert::Infallible, future::pending, time::Duration};

use proto::{
    v1::{ExplainJobRequest, Explanation, TaskCounts, WaitReason},
    workers::condition,
};

use crate::connection::context::{self, Context};

/// The time before the first check whether the awaited jobs can start. It doubles up to the next constant.
const FIRST_INTERVAL: Duration = Duration::from_secs(10);
const LAST_INTERVAL: Duration = Duration::from_secs(60);
/// The most jobs that are checked.
const CHECKED_JOBS: usize = 10;

/// Says once why a job is blocked, and once that one fails slowly. Never ends; for `select!` beside the waiting.
pub async fn tell(grid: &client::Grid, job_ids: &[u64], context: &Context) -> Infallible {
    let mut has_told_of_block = false;
    let mut has_told_of_failures = false;

    let mut interval = FIRST_INTERVAL;
    while !has_told_of_block || !has_told_of_failures {
        tokio::time::sleep(interval).await;
        interval = LAST_INTERVAL.min(interval * 2);

        for &job_id in job_ids.iter().take(CHECKED_JOBS) {
            let request = ExplainJobRequest {
                job_id,
                index: None,
            };
            // A failure to get the explanation must not end the wait.
            let Ok(explanation) = grid.jobs().explain(request).await else {
                break;
            };

            if !has_told_of_block && let Some(warning) = of_block(&explanation, context) {
                context.note(&warning);
                has_told_of_block = true;
            }
            if !has_told_of_failures && let Some(warning) = of_failures(&explanation, grid).await {
                context.note(&warning);
                has_told_of_failures = true;
            }
        }
    }
    pending().await
}

/// The warning about a job that is blocked.
fn of_block(explanation: &Explanation, context: &Context) -> Option<String> {
    let mut reasons = explanation.reasons.iter();
    let blocking = reasons.find(|one| blocks(one.reason(), context))?;

    Some(format!(
        "job {} can't start: {}; {}",
        explanation.job_id, blocking.detail, blocking.advice
    ))
}

/// The warning about a job that has only failed, and gets nothing but trials on the workers that are paused for it.
async fn of_failures(explanation: &Explanation, grid: &client::Grid) -> Option<String> {
    let mut reasons = explanation.reasons.iter();
    reasons.find(|one| one.worker_condition == condition::PAUSED)?;

    let id = explanation.job_id;
    let job = context::job(grid, id).await.ok()?;
    fails_slowly(&job.tasks?).then(|| {
        format!(
            "job {id} has only failed so far, and runs about two attempts a minute until one succeeds or another worker \
             is free; stop it with `millgrid cancel {id}`, or after N failed tasks with `millgrid job set {id} --max-failures N`"
        )
    })
}

/// Whether a job that has paused workers has many tasks left, and none that has succeeded or still might.
fn fails_slowly(tasks: &TaskCounts) -> bool {
    tasks.succeeded == 0 && tasks.leased + tasks.running == 0 && tasks.queued > 1
}

/// Whether waiting may be in vain: a budget stops the job, or this command runs in a task that holds the capacity that
/// the job needs.
fn blocks(reason: WaitReason, context: &Context) -> bool {
    reason == WaitReason::Budget || (reason == WaitReason::Parent && context.config.is_inside())
}
