//! The reports that running tasks make by `progress` and `notify`. Reports are optional: if the leader doesn't answer
//! in time, verbs go on without them.

use std::{convert::Infallible, future::pending, io::Write, time::Duration};

use proto::v1::{Job, ListProgressRequest, Progress, Task, TaskUsage};
use tokio::time::{sleep, timeout};

use crate::{
    connection::context::Context,
    terminal::progress,
    view::{self, outcome},
};

/// Jobs that one call may name.
const MAX_JOBS: usize = 1_000;
/// The timeout for the leader's answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The polling interval while jobs are waited for.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Fills `progress` of the jobs that have tasks on workers; makes no call when there are none.
pub async fn fill(grid: &client::Grid, jobs: &mut [Job]) {
    let runs = |job: &&mut Job| {
        job.tasks
            .is_some_and(|counts| counts.running + counts.leased > 0)
    };
    let mut running: Vec<&mut Job> = jobs.iter_mut().filter(runs).collect();
    for jobs in running.chunks_mut(MAX_JOBS) {
        let job_ids = jobs.iter().map(|job| job.id).collect();
        let Some(all) = list(
            grid,
            ListProgressRequest {
                job_ids,
                index: None,
                staging: true,
                usage: false,
            },
        )
        .await
        else {
            return;
        };
        for job in jobs {
            job.progress = all.iter().find(|one| one.job_id == job.id).cloned();
        }
    }
}

/// The current usage of a job's running tasks, or of one of them.
pub async fn usage(grid: &client::Grid, job_id: u64, index: Option<u64>) -> Vec<TaskUsage> {
    let all = list(
        grid,
        ListProgressRequest {
            job_ids: vec![job_id],
            index,
            staging: false,
            usage: true,
        },
    )
    .await;
    all.into_iter()
        .flatten()
        .flat_map(|progress| progress.usage)
        .collect()
}

/// One task's report, as text.
pub async fn of_task(grid: &client::Grid, task: &Task) -> Option<String> {
    if outcome::task_ended(task) {
        return None;
    }
    let all = list(
        grid,
        ListProgressRequest {
            job_ids: vec![task.job_id],
            index: Some(task.index),
            staging: true,
            usage: false,
        },
    )
    .await?;
    Some(view::progress::Progress::from(all.first()?).words())
}

/// Writes a line to stderr whenever the reports of a job have changed. Never ends; for `select!` beside the waiting.
pub async fn tell(grid: &client::Grid, jobs: &[u64], context: &Context) -> Infallible {
    // A caller that asks for a format may parse stderr as an error in that format.
    if context.globals.quiet || context.output.asked().is_some() {
        return pending().await;
    }
    let mut before = Vec::new();
    loop {
        sleep(POLL_INTERVAL).await;
        let request = ListProgressRequest {
            job_ids: jobs.to_vec(),
            index: None,
            staging: false,
            usage: false,
        };
        let Some(now) = list(grid, request).await else {
            continue;
        };
        for one in now.iter().filter(|one| !before.contains(*one)) {
            if progress::has_terminal() {
                // The line takes the place of the bar, which is drawn below it at its next change.
                let _ = std::io::stderr().write_all(b"\r\x1b[2K");
            }
            context.note(&format!(
                "job {}: {}",
                one.job_id,
                view::progress::Progress::from(one).words()
            ));
        }
        before = now;
    }
}

async fn list(grid: &client::Grid, request: ListProgressRequest) -> Option<Vec<Progress>> {
    let answer = timeout(CALL_TIMEOUT, grid.jobs().progress(request)).await;
    Some(answer.ok()?.ok()?.progress)
}
