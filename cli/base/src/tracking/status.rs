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

    // A hidden line is replaced by plain notes. The next one is due at this time after the start.
    let mut next_note = if io::stderr().is_terminal() {
        POLL_INTERVAL
    } else {
        FIRST_PLAIN_LINE
    };
    let started = Instant::now();

    loop {
        let pause = if line.is_hidden() {
            next_note.saturating_sub(started.elapsed())
        } else {
            POLL_INTERVAL
        };
        sleep(pause).await;
        next_note = started.elapsed() * 2;

        let Some(reason) = waiting_reason(job_id, grid).await else {
            break;
        };
        // A task's first output finishes the line.
        if line.is_finished() {
            break;
        }

        if line.is_hidden() {
            context.note(&reason);
        } else {
            line.set_message(terminal::one_line(&reason).into_owned());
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
async fn waiting_reason(job_id: u64, grid: &client::Grid) -> Option<String> {
    let mut job = context::job(grid, job_id).await.ok()?;
    let counts = job.tasks.unwrap_or_default();
    let has_started = counts.running + counts.succeeded + counts.failed > 0;
    if outcome::job_ended(&job) || has_started {
        return None;
    }

    if job.state() != JobState::Running {
        let request = ExplainJobRequest {
            job_id,
            index: None,
        };
        let explanation = grid.jobs().explain(request).await.ok()?;
        return Some(explanation.summary);
    }

    // A worker has the task, and may report what it is staging.
    task_reports::fill(grid, std::slice::from_mut(&mut job)).await;
    let staging = job
        .progress
        .and_then(|progress| progress.staging.into_iter().next());
    Some(staging.unwrap_or_else(|| format!("job {job_id} has a worker, which prepares its start")))
}
