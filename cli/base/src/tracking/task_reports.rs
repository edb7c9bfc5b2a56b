//! The reports that running tasks make by `progress` and `notify`. Reports are optional: if the leader doesn't answer
//! in time, verbs go on without them.

use std::{convert::Infallible, future::pending, io::Write, time::Duration};

use proto::v1::{Job, ListProgressRequest, Progress, Task, TaskUsage};
use tokio::time::{sleep, timeout};

use crate::{
    connection::context::Context,
    terminal::progress,
    view::{self, outcome, usage::stragglers::Stragglers},
};

/// Jobs that one call may name.
const MAX_JOBS: usize = 1_000;
/// The timeout for the leader's answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The polling interval while jobs are waited for.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Moves a terminal's cursor to the start of its line, and erases the line.
const CLEAR_LINE: &[u8] = b"\r\x1b[2K";

/// Fills `progress` of the jobs that have tasks on workers; makes no call when there are none.
pub async fn fill(grid: &client::Grid, jobs: &mut [Job]) {
    let mut on_workers: Vec<&mut Job> = jobs
        .iter_mut()
        .filter(|job| has_tasks_on_workers(job))
        .collect();

    for batch in on_workers.chunks_mut(MAX_JOBS) {
        let request = ListProgressRequest {
            job_ids: batch.iter().map(|job| job.id).collect(),
            index: None,
            staging: true,
            usage: false,
            stragglers: false,
        };
        let Some(reports) = list(grid, request).await else {
            return;
        };

        for job in batch {
            job.progress = reports.iter().find(|one| one.job_id == job.id).cloned();
        }
    }
}

fn has_tasks_on_workers(job: &Job) -> bool {
    job.tasks
        .is_some_and(|counts| counts.running + counts.leased > 0)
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
            stragglers: false,
        },
    )
    .await;
    all.into_iter()
        .flatten()
        .flat_map(|progress| progress.usage)
        .collect()
}

/// The stragglers of a job, or only the one with this index; `None` if there is none.
pub async fn stragglers(
    grid: &client::Grid,
    job_id: u64,
    index: Option<u64>,
) -> Option<Stragglers> {
    let request = ListProgressRequest {
        job_ids: vec![job_id],
        index,
        stragglers: true,
        ..ListProgressRequest::default()
    };
    let progress = list(grid, request).await?.pop()?;
    progress.stragglers.map(Stragglers::from)
}

/// The stragglers of a job; makes no call for a job that can't have any.
pub async fn stragglers_of(grid: &client::Grid, job: &Job) -> Option<Stragglers> {
    let counts = job.tasks?;
    if counts.running == 0 || counts.succeeded == 0 {
        return None;
    }
    stragglers(grid, job.id, None).await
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
            stragglers: false,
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

    let mut previous = Vec::new();
    loop {
        sleep(POLL_INTERVAL).await;

        let request = ListProgressRequest {
            job_ids: jobs.to_vec(),
            index: None,
            staging: false,
            usage: false,
            stragglers: false,
        };
        let Some(reports) = list(grid, request).await else {
            continue;
        };

        for report in &reports {
            if !previous.contains(report) {
                print_report(report, context);
            }
        }
        previous = reports;
    }
}

fn print_report(report: &Progress, context: &Context) {
    if progress::has_terminal() {
        // The line takes the place of the bar, which is drawn below it at its next change.
        let _ = std::io::stderr().write_all(CLEAR_LINE);
    }

    let words = view::progress::Progress::from(report).words();
    context.note(&format!("job {}: {words}", report.job_id));
}

async fn list(grid: &client::Grid, request: ListProgressRequest) -> Option<Vec<Progress>> {
    let answer = timeout(CALL_TIMEOUT, grid.jobs().progress(request)).await;
    Some(answer.ok()?.ok()?.progress)
}
