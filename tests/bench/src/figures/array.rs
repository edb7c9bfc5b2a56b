//! Huge arrays: accepted, kept, cancelled.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use e2e::CommandLine;
use proto::v1::{CancelJobRequest, GetJobRequest, Job, SubmitJobRequest, TaskCounts};

use super::milliseconds;
use crate::{
    figure::{Bar, Figure},
    load::{Jobs, Loaded, check, clients, process},
};

const ACCEPT: Bar = Bar::at_most("array_accept_ms", "ms", 100.0, 20.0);
const TASK: Bar = Bar::at_most("array_task_bytes", "B", 1.0, 0.01);
const MEMORY: Bar = Bar::at_most("array_memory_mib", "MiB", 20.0, 2.0);
const CANCEL: Bar = Bar::at_most("array_cancel_ms", "ms", 300.0, 50.0);

/// The bounds of this module's figures.
pub const BARS: [Bar; 4] = [ACCEPT, TASK, MEMORY, CANCEL];

/// Rounds of each measurement; times are reported as their median.
const ROUNDS: usize = 5;
/// Tasks of one array.
const TASKS: u64 = 10_000_000;

/// Times the calls of a connected client. The tasks stay queued: there are no workers.
pub async fn measure(grid: &Loaded) -> anyhow::Result<Vec<Figure>> {
    let (leader, pid) = grid.leader()?;
    let client = clients::connect(grid, 1).await?.remove(0);
    // A small array warms the grid up, so that one-time costs are not counted.
    let (first, _) = submit(client.clone(), "first", 100).await?;
    let mut accepts = vec![];
    let mut cancels = vec![];
    let mut memories = vec![];
    let mut acknowledged = vec![(first.id, first.name)];
    for round in 0..ROUNDS {
        let name = format!("array-{round}");
        let before = process::resident_bytes(pid)?;
        let (job, elapsed) = submit(client.clone(), &name, TASKS).await?;
        accepts.push(milliseconds(elapsed));
        let counts = tasks(client.clone(), job.id).await?;
        ensure!(counts.queued == TASKS, "not all are queued: {counts:?}");
        memories.push(process::resident_bytes(pid)? - before);
        acknowledged.push((job.id, name));
        let start = Instant::now();
        let cancel = CancelJobRequest {
            job_id: job.id,
            ..CancelJobRequest::default()
        };
        client
            .clone()
            .cancel_job(cancel)
            .await
            .context("the cancel was refused")?;
        cancels.push(milliseconds(start.elapsed()));
        let counts = tasks(client.clone(), job.id).await?;
        ensure!(
            counts.cancelled == TASKS,
            "not all were cancelled: {counts:?}"
        );
    }
    check::submits(grid, client, &acknowledged).await?;
    ensure!(grid.grid.leader() == leader, "the leader changed");
    // Only the first round is sure to grow the process; later rounds may reuse its memory.
    let first = memories[0];
    Ok(vec![
        ACCEPT.measured(&accepts),
        TASK.measured(&[first / TASKS as f64]),
        MEMORY.measured(&[first / 1024.0 / 1024.0]),
        CANCEL.measured(&cancels),
    ])
}

async fn submit(mut client: Jobs, name: &str, count: u64) -> anyhow::Result<(Job, Duration)> {
    let spec = clients::array(name.to_owned(), count);
    let request = SubmitJobRequest {
        request_id: name.to_owned(),
        spec: Some(spec.into()),
    };
    let start = Instant::now();
    let job = client
        .submit_job(request)
        .await
        .context("the array was refused")?
        .into_inner();
    Ok((job, start.elapsed()))
}

async fn tasks(mut client: Jobs, job_id: u64) -> anyhow::Result<TaskCounts> {
    let job = client
        .get_job(GetJobRequest {
            job_id,
            last: false,
        })
        .await
        .context("the array is gone")?
        .into_inner();
    job.tasks.context("a job without counts")
}
