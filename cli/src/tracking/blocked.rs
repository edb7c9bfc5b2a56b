//! A warning when an awaited job is blocked: by a budget or its cost limit, or by the task that waits for it.

use std::{convert::Infallible, future::pending, time::Duration};

use proto::v1::{ExplainJobRequest, WaitReason};

use crate::connection::context::Context;

/// The time before the first check whether the awaited jobs can start. It doubles up to the next constant.
const FIRST_INTERVAL: Duration = Duration::from_secs(10);
const LAST_INTERVAL: Duration = Duration::from_secs(60);
/// The most jobs that are checked.
const CHECKED_JOBS: usize = 10;

/// Says, once, why a job is blocked. Never ends; for `select!` beside the waiting.
pub async fn tell(grid: &client::Grid, jobs: &[u64], context: &Context) -> Infallible {
    let blocks = |reason| {
        reason == WaitReason::Budget || (reason == WaitReason::Parent && context.config.is_inside())
    };
    let mut interval = FIRST_INTERVAL;
    loop {
        tokio::time::sleep(interval).await;
        interval = LAST_INTERVAL.min(interval * 2);
        for job_id in jobs.iter().take(CHECKED_JOBS) {
            // A failure to get the explanation must not end the wait.
            let Ok(answer) = grid
                .jobs()
                .explain(ExplainJobRequest {
                    job_id: *job_id,
                    index: None,
                })
                .await
            else {
                break;
            };
            if let Some(reason) = answer.reasons.iter().find(|one| blocks(one.reason())) {
                context.note(&format!(
                    "job {job_id} can't start: {}; {}",
                    reason.detail, reason.advice
                ));
                return pending().await;
            }
        }
    }
}
