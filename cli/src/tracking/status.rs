//! The status line of `run` and `submit --follow`, which says why no task has started yet.

use std::{
    convert::Infallible,
    future::pending,
    io::{self, IsTerminal},
    time::Duration,
};

use indicatif::ProgressBar;
use proto::v1::{ExplainJobRequest, JobState};
use tokio::time::{Instant, sleep};

use super::task_reports;
use crate::{
    connection::context::{self, Context},
    terminal::{self, progress},
    view::outcome,
};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The wait before the first line to a file or a pipe. Each further line comes after twice the time.
const FIRST_PLAIN_LINE: Duration = Duration::from_secs(30);

/// An empty line, which must be finished before any output of a task is written.
pub fn line() -> ProgressBar {
    progress::bar(true, 0, "{elapsed:>3} {wide_msg}")
}

/// Updates the line until a task has started. Never ends; for `select!` beside the waiting.
pub async fn tell(
    line: &ProgressBar,
    job_id: u64,
    grid: &client::Grid,
    context: &Context,
) -> Infallible {
    if context.globals.quiet || context.output.asked().is_some() {
        return pending().await;
    }
    let started = Instant::now();
    let mut due = if io::stderr().is_terminal() {
        POLL_INTERVAL
    } else {
        FIRST_PLAIN_LINE
    };
    loop {
        sleep(if line.is_hidden() {
            due.saturating_sub(started.elapsed())
        } else {
            POLL_INTERVAL
        })
        .await;
        due = started.elapsed() * 2;
        match status(job_id, grid).await.filter(|_| !line.is_finished()) {
            Some(status) if line.is_hidden() => context.note(&status),
            Some(status) => line.set_message(terminal::one_line(&status).into_owned()),
            None => break,
        }
    }
    finish(line);
    pending().await
}

/// Removes the line for good.
pub fn finish(line: &ProgressBar) {
    if !line.is_finished() {
        line.finish_and_clear();
    }
}

/// What the job waits for; `None` once a task has started, or if the grid doesn't say.
async fn status(job_id: u64, grid: &client::Grid) -> Option<String> {
    let mut job = context::job(grid, job_id).await.ok()?;
    let tasks = job.tasks.unwrap_or_default();
    if outcome::job_ended(&job) || tasks.running + tasks.succeeded + tasks.failed > 0 {
        return None;
    }
    if job.state() != JobState::Running {
        return Some(
            grid.jobs()
                .explain(ExplainJobRequest {
                    job_id,
                    index: None,
                })
                .await
                .ok()?
                .summary,
        );
    }
    task_reports::fill(grid, std::slice::from_mut(&mut job)).await;
    let staging = job
        .progress
        .and_then(|progress| progress.staging.into_iter().next());
    Some(staging.unwrap_or_else(|| format!("job {job_id} has a worker, which prepares its start")))
}
