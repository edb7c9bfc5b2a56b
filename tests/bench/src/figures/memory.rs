//! The memory that finished jobs keep, and far more work than fits passing through small coordinators.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use e2e::Options;
use proto::v1::{
    GetHistoryRequest, JobSpec, JobState, ListJobsRequest, ListOutputsRequest, Output,
};
use tokio::time::sleep;

use super::{TIMEOUT, million, shrunk};
use crate::{
    figure::{Bar, Figure},
    load::{Fleet, Jobs, Loaded, carry_within, check, clients, process},
};

pub const FINISHED: Bar = Bar::at_most("finished_job_bytes", "B", 600.0, 500.0);
pub const PEAK: Bar = Bar::at_most("capped_peak_mib", "MiB", CAP_MIB as f64, 768.0);

const CAP_MIB: u64 = 1_024;

/// The growth of the leader per finished job, without specs and recent log entries.
pub async fn finished(grid: &Loaded) -> anyhow::Result<Vec<Figure>> {
    let clients = clients::connect(grid, million::CALLS).await?;
    let _fleet = Fleet::start(grid, 16, 64, TIMEOUT).await?;
    let (leader, pid) = grid.leader()?;
    let resident = || {
        anyhow::Ok(process::resident_bytes(pid)? - grid.metric(&leader, "millgrid_raft_log_bytes")?)
    };
    // The first jobs fill the bounded buffers of recent changes.
    let first = run_jobs(&clients, shrunk(200_000)).await?;
    let before = resident()?;
    let jobs = run_jobs(&clients, shrunk(800_000)).await?;
    let grown = resident()? - before;
    let spec = million::spec_bytes(clients[0].clone()).await?;
    let counted = grid.metric(&leader, "millgrid_state_used_bytes")? / (first + jobs) as f64;
    eprintln!("  the memory limit counts {counted:.0} B a job, with its spec of {spec} B");
    Ok(vec![FINISHED.measured(&[grown / jobs as f64 - spec])])
}

/// The highest resident memory of any coordinator, with default settings except for its memory.
pub fn capped() -> anyhow::Result<Vec<Figure>> {
    let coordinator_memory_mib = shrunk(CAP_MIB).max(16);
    let grid = Loaded::start_with(Options {
        workers: 0,
        coordinator_memory_mib,
        ..Options::default()
    })?;
    carry_within(Duration::from_secs(7_200), pass_through(&grid))
}

async fn pass_through(grid: &Loaded) -> anyhow::Result<Vec<Figure>> {
    let clients = clients::connect(grid, million::CALLS).await?;
    let _fleet = Fleet::start(grid, 16, 64, TIMEOUT).await?;
    let mut client = clients[0].clone();
    let start = Instant::now();
    let peak_after = |step: &str| {
        let peaks = ["c1", "c2", "c3"]
            .into_iter()
            .map(|name| process::peak_bytes(grid.pid(name)?));
        let mib = peaks
            .collect::<anyhow::Result<Vec<_>>>()?
            .into_iter()
            .fold(0.0, f64::max)
            / 1024.0
            / 1024.0;
        eprintln!(
            "  {step} after {} s, with a peak of {mib:.0} MiB",
            start.elapsed().as_secs()
        );
        anyhow::Ok(mib)
    };
    // The array finds the memory full of finished jobs, and later jobs push it out to the history.
    let mut jobs = run_jobs(&clients, shrunk(1_500_000)).await?;
    peak_after(&format!("{jobs} jobs finished"))?;
    let tasks = shrunk(1_000_000);
    let output = Output {
        glob: "out.csv".into(),
        prefix: "s3://dev/results/{index}/".into(),
        ..Output::default()
    };
    let spec = JobSpec {
        outputs: vec![output],
        ..clients::array("outputs".to_owned(), tasks)
    };
    let array = clients::submit_all(&mut client, vec![spec]).await?[0].id;
    until_idle(clients[0].clone()).await?;
    peak_after(&format!("{tasks} outputs published"))?;
    jobs += 1 + run_jobs(&clients, shrunk(1_500_000)).await?;
    let moved = client.get_history(GetHistoryRequest {}).await?.into_inner();
    peak_after(&format!(
        "{jobs} jobs finished, {} of them in {} segments,",
        moved.moved_jobs, moved.segments
    ))?;
    let shown = (
        count_succeeded(&mut client).await?,
        count_outputs(&mut client, array).await?,
    );
    ensure!(
        shown == (jobs, tasks),
        "{} jobs and {} outputs are shown",
        shown.0,
        shown.1
    );
    eprintln!("  {}", check::digests(grid));
    Ok(vec![
        PEAK.measured(&[peak_after("all jobs and outputs shown")?]),
    ])
}

/// Runs at least this many jobs of one task, and returns their number.
async fn run_jobs(clients: &[Jobs], count: u64) -> anyhow::Result<u64> {
    let mut finished = 0;
    let batch = shrunk(million::BATCH).max(100);
    while finished < count {
        finished += million::submit(clients, clients.len() as u64 * batch, batch).await?;
        until_idle(clients[0].clone()).await?;
    }
    Ok(finished)
}

/// Waits until no job is unfinished. Fails if the newest of them makes no progress.
async fn until_idle(mut client: Jobs) -> anyhow::Result<()> {
    let mut seen = None;
    let mut since = Instant::now();
    let request = ListJobsRequest {
        page_size: 1,
        ..ListJobsRequest::default()
    };
    while let Some(job) = client
        .list_jobs(request.clone())
        .await?
        .into_inner()
        .jobs
        .pop()
    {
        if seen != Some((job.id, job.tasks)) {
            (seen, since) = (Some((job.id, job.tasks)), Instant::now());
        }
        ensure!(
            since.elapsed() < TIMEOUT,
            "job {} is stuck: {:?}",
            job.id,
            job.tasks
        );
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

async fn count_succeeded(client: &mut Jobs) -> anyhow::Result<u64> {
    let mut count = 0;
    let mut page_token = String::new();
    loop {
        let request = ListJobsRequest {
            all: true,
            page_size: 1_000,
            page_token,
            ..ListJobsRequest::default()
        };
        let page = client
            .list_jobs(request)
            .await
            .context("can't list the jobs")?
            .into_inner();
        count += page
            .jobs
            .iter()
            .filter(|job| job.state() == JobState::Succeeded)
            .count() as u64;
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(count);
        }
    }
}

async fn count_outputs(client: &mut Jobs, job_id: u64) -> anyhow::Result<u64> {
    let mut count = 0;
    let mut page_token = String::new();
    loop {
        let request = ListOutputsRequest {
            job_id,
            page_size: 1_000,
            page_token,
            ..ListOutputsRequest::default()
        };
        let page = client
            .list_outputs(request)
            .await
            .context("can't list the outputs")?
            .into_inner();
        count += page.objects.len() as u64;
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(count);
        }
    }
}
