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
pub async fn tell(grid: &client::Grid, job_ids: &[u64], context: &Context) -> Infallible {
    let mut interval = FIRST_INTERVAL;
    loop {
        tokio::time::sleep(interval).await;
        interval = LAST_INTERVAL.min(interval * 2);

        if let Some(warning) = first_blocked(grid, job_ids, context).await {
            context.note(&warning);
            return pending().await;
        }
    }
}

/// The warning about the first job that is blocked; `None` if none is, or if the grid gives no explanation.
async fn first_blocked(grid: &client::Grid, job_ids: &[u64], context: &Context) -> Option<String> {
    for &job_id in job_ids.iter().take(CHECKED_JOBS) {
        let request = ExplainJobRequest {
            job_id,
            index: None,
        };
        // A failure to get the explanation must not end the wait.
        let explanation = grid.jobs().explain(request).await.ok()?;

        let mut reasons = explanation.reasons.iter();
        if let Some(blocking) = reasons.find(|one| blocks(one.reason(), context)) {
            return Some(format!(
                "job {job_id} can't start: {}; {}",
                blocking.detail, blocking.advice
            ));
        }
    }
    None
}

/// Whether waiting may be in vain: a budget stops the job, or this command runs in a task that holds the capacity that
/// the job needs.
fn blocks(reason: WaitReason, context: &Context) -> bool {
    reason == WaitReason::Budget || (reason == WaitReason::Parent && context.config.is_inside())
}
