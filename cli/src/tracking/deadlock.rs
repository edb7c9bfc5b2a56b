//! A warning in a task's log when the task deadlocks by waiting for jobs that it submitted.

use std::{convert::Infallible, future::pending, time::Duration};

use proto::v1::{ExplainJobRequest, WaitReason};

use crate::connection::context::Context;

/// The interval between checks whether the awaited jobs can start.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The most jobs that are checked.
const CHECKED_JOBS: usize = 10;

/// Says, once, why jobs can't start as long as this task waits for them. Never ends; for `select!` beside the waiting.
pub async fn tell(grid: &client::Grid, jobs: &[u64], context: &Context) -> Infallible {
    while context.config.is_inside() {
        tokio::time::sleep(CHECK_INTERVAL).await;
        for job_id in jobs.iter().take(CHECKED_JOBS) {
            // A failure to get the explanation must not end the wait.
            let Ok(answer) = grid.jobs().explain(ExplainJobRequest { job_id: *job_id, index: None }).await else {
                break;
            };
            if let Some(reason) = answer.reasons.iter().find(|one| one.reason() == WaitReason::Parent) {
                context.note(&format!("job {job_id} can't start: {}; {}", reason.detail, reason.advice));
                return pending().await;
            }
        }
    }
    pending().await
}
