//! `run --tty` and `srun --pty`: this terminal as the terminal of a job's own command, in one session of `ExecTask`.

use std::io::{self, IsTerminal};

use cli_base::{
    connection::context::Context,
    failure::Failure,
    tracking::{blocked, status},
    view::outcome,
};
use proto::{
    ErrorReason, template,
    v1::{ExecStart, Job, JobSpec, WatchJobsRequest},
};

use super::{RawMode, RemoteCommand, local, size};

/// Whether there is a terminal to attach.
pub fn is_possible() -> bool {
    io::stdin().is_terminal()
}

/// Makes a job ask for a terminal of this one's size and type.
pub fn request_terminal(spec: &mut JobSpec) {
    spec.terminal = Some(size());

    if let Ok(term) = std::env::var("TERM") {
        spec.env
            .entry("TERM".to_owned())
            .or_insert_with(|| template::literal(&term).into_owned());
    }
}

/// Waits for a job's command to start, and connects it to this terminal until it ends.
///
/// A command that never starts, or a terminal that the worker loses, is no failure here: the job's end tells the cause.
pub async fn run(job_id: u64, grid: &client::Grid, context: &Context) -> Result<(), Failure> {
    let job = wait_for_start(job_id, grid, context).await?;
    // The output of a command that has already ended still waits on its worker.
    let has_ended = outcome::job_ended(&job);

    let mut remote = RemoteCommand {
        has_terminal: true,
        ..RemoteCommand::new(grid.clone(), job_id, None)
    };
    let start = ExecStart {
        attach: true,
        ..ExecStart::default()
    };
    match remote.begin(start).await {
        Ok(()) => {}
        Err(failure) if has_reason(&failure, ErrorReason::NotRunning) => return Ok(()),
        Err(failure) => return Err(failure),
    }

    let raw_mode = RawMode::enter().map_err(local)?;
    let ended = remote.attend(remote.copy_input()).await;
    drop(raw_mode);
    remote.forget().await;

    let Err(failure) = ended else {
        return Ok(());
    };
    let is_lost = has_reason(&failure, ErrorReason::ExecRefused)
        || has_reason(&failure, ErrorReason::NotRunning);
    if !is_lost {
        return Err(failure);
    }

    if !has_ended {
        context.note(&format!("lost the terminal of job {job_id}: {failure}"));
    }
    Ok(())
}

/// Shows why a job waits, and returns it once its command has started or the job has ended.
async fn wait_for_start(
    job_id: u64,
    grid: &client::Grid,
    context: &Context,
) -> Result<Job, Failure> {
    let job_ids = [job_id];
    let status_line = status::line();

    let started = tokio::select! {
        started = watch_for_start(job_id, grid) => started,
        never = status::tell(&status_line, job_id, grid, context) => match never {},
        never = blocked::tell(grid, &job_ids, context) => match never {},
    };

    status::finish(&status_line);
    started
}

async fn watch_for_start(job_id: u64, grid: &client::Grid) -> Result<Job, Failure> {
    let mut watch = grid.jobs().watch(WatchJobsRequest {
        job_ids: vec![job_id],
        ..WatchJobsRequest::default()
    });

    loop {
        let Some(job) = watch.next().await?.jobs.pop() else {
            continue;
        };

        let counts = job.tasks.unwrap_or_default();
        let has_started = counts.running + counts.succeeded > 0;
        if has_started || outcome::job_ended(&job) {
            return Ok(job);
        }
    }
}

fn has_reason(failure: &Failure, reason: ErrorReason) -> bool {
    matches!(failure, Failure::Grid(error) if error.reason() == reason.as_str())
}
