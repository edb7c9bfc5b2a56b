//! A million one-task jobs: what they cost in memory, in a restart, in a snapshot, and when a coordinator is replaced.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use proto::v1::{
    GetClusterStatusRequest, GetJobRequest, cluster_service_client::ClusterServiceClient,
};
use tokio::{task::JoinSet, time::sleep};

use super::TIMEOUT;
use crate::{
    figure::{Bar, Figure},
    load::{Jobs, Loaded, check, clients, process},
};

const MEMORY: Bar = Bar::at_most("job_bytes", "B", 280.0, 200.0);
const RESTART: Bar = Bar::at_most("restart_s", "s", 8.0, 3.0);
const PAUSE: Bar = Bar::at_most("snapshot_pause_ms", "ms", 5.0, 1.0);
const REPLACED: Bar = Bar::at_most("replace_s", "s", 30.0, 10.0);
const WAIT: Bar = Bar::at_most("replace_wait_ms", "ms", 50.0, 20.0);

/// The bounds of this module's figures.
pub const BARS: [Bar; 5] = [MEMORY, RESTART, PAUSE, REPLACED, WAIT];

pub const JOBS: u64 = 1_000_000;
/// Jobs in one call.
pub const BATCH: u64 = 1_000;
/// Jobs in a call while the pauses are measured: taking in a call is a pause too, and one of a thousand jobs isn't the
/// snapshot's.
const SMALL_BATCH: u64 = 100;
/// Jobs submitted before measuring, to fill the bounded buffers of recent changes.
const FIRST: u64 = 250_000;
/// Calls under way.
pub const CALLS: usize = 4;
const RESTARTS: usize = 3;

/// A grid without workers: all jobs stay queued.
pub async fn measure(grid: &Loaded) -> anyhow::Result<Vec<Figure>> {
    let clients = clients::connect(grid, CALLS).await?;
    let (leader, pid) = grid.leader()?;
    let snapshots = |name: &str| grid.metric(name, "millgrid_snapshots_stored_total");
    let log_bytes = || grid.metric(&leader, "millgrid_raft_log_bytes");

    let mut acknowledged = submit(&clients, FIRST, BATCH).await?;
    let before = process::resident_bytes(pid)?;
    let log_before = log_bytes()?;
    let start = Instant::now();
    acknowledged += submit(&clients, JOBS, BATCH).await?;
    eprintln!(
        "  {JOBS} jobs accepted in {:.1} s",
        start.elapsed().as_secs_f64()
    );
    // Snapshots under way use memory of their own.
    let mut stored = snapshots(&leader)?;
    loop {
        sleep(Duration::from_secs(2)).await;
        let now = snapshots(&leader)?;
        if now == stored {
            break;
        }
        stored = now;
    }
    let grown = process::resident_bytes(pid)? - before;
    let log = log_bytes()? - log_before;
    let spec = spec_bytes(clients[0].clone()).await?;
    let job = (grown - log) / JOBS as f64 - spec;
    eprintln!(
        "  grown by {:.0} MiB, {:.0} MiB of it the log's newest entries; a spec has {spec} B",
        grown / 1024.0 / 1024.0,
        log / 1024.0 / 1024.0
    );

    // The load continues until the next snapshot of all jobs is taken.
    let taken = snapshots(&leader)?;
    let start = Instant::now();
    while snapshots(&leader)? == taken {
        ensure!(start.elapsed() < TIMEOUT, "no snapshot is taken");
        acknowledged += submit(&clients, 40 * BATCH, SMALL_BATCH).await?;
    }
    let pause = grid.metric(&leader, "millgrid_snapshot_apply_pause_seconds")? * 1000.0;

    ensure!(pause > 0.0, "no pause was measured, which can't be");

    let mut restarts = Vec::new();
    let followers = ["c1", "c2", "c3"]
        .into_iter()
        .filter(|name| *name != leader);
    for name in followers.cycle().take(RESTARTS) {
        restarts.push(restart(grid, name).await?);
    }
    let lost = ["c1", "c2", "c3"]
        .into_iter()
        .find(|name| *name != leader)
        .context("there are others")?;
    let (replaced, waits) = replace(grid, lost).await?;
    acknowledged += waits.len() as u64;
    let waited = percentile(waits, 99);
    // The earlier connections broke with the restarts.
    let mut client = clients::connect(grid, 1).await?.remove(0);
    let last = client
        .get_job(GetJobRequest {
            job_id: acknowledged,
            last: false,
        })
        .await;
    last.context("the newest job is lost")?;
    let beyond = client
        .get_job(GetJobRequest {
            job_id: acknowledged + 1,
            last: false,
        })
        .await;
    ensure!(beyond.is_err(), "there are more jobs than were accepted");
    eprintln!(
        "  {acknowledged} submits acknowledged, 0 lost; {}",
        check::digests(grid)
    );
    Ok(vec![
        MEMORY.measured(&[job]),
        RESTART.measured(&restarts),
        PAUSE.measured(&[pause]),
        REPLACED.measured(&[replaced]),
        WAIT.measured(&[waited]),
    ])
}

/// Submits so many jobs, so many in a call and several calls at a time; how many were accepted.
pub async fn submit(clients: &[Jobs], count: u64, batch: u64) -> anyhow::Result<u64> {
    let calls = clients.iter().enumerate().map(|(number, client)| {
        let mut client = client.clone();
        let share = (number as u64..count / batch)
            .step_by(clients.len())
            .count();
        async move {
            let mut accepted = 0;
            for _ in 0..share {
                let specs = (0..batch)
                    .map(|_| clients::job("true".to_owned()))
                    .collect();
                accepted += clients::submit_all(&mut client, specs).await?.len() as u64;
            }
            Ok::<u64, anyhow::Error>(accepted)
        }
    });
    calls
        .collect::<JoinSet<_>>()
        .join_all()
        .await
        .into_iter()
        .sum()
}

/// The size of a job's stored spec, in bytes.
pub async fn spec_bytes(mut client: Jobs) -> anyhow::Result<f64> {
    let job = client
        .get_job(GetJobRequest {
            job_id: 1,
            last: false,
        })
        .await?
        .into_inner();
    let spec = job.spec.context("a job without a spec")?;
    Ok(prost::Message::encoded_len(&spec) as f64)
}

/// Kills a follower and starts it again: until it has applied what the others have, and answers.
pub async fn restart(grid: &Loaded, name: &str) -> anyhow::Result<f64> {
    let pid = grid.pid(name)?;
    let number = name.trim_start_matches('c').parse::<usize>()? - 1;
    process::kill(pid)?;
    // The kernel takes a while to free what a large process had, and it has its ports until then.
    let killed = Instant::now();
    while grid.channel(number).await.is_ok() || is_there(pid) {
        ensure!(killed.elapsed() < TIMEOUT, "`{name}` doesn't die");
        sleep(Duration::from_millis(10)).await;
    }
    let start = Instant::now();
    grid.grid.dev("restart", &[name]).ok();
    loop {
        if serves(grid, number, name).await.unwrap_or(false) {
            return Ok(start.elapsed().as_secs_f64());
        }
        ensure!(start.elapsed() < TIMEOUT, "`{name}` doesn't come back");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Loses a follower with its disk and starts another: the seconds until three vote again, and meanwhile for each of the submits
/// to the leader, one after the other, the milliseconds until it was acknowledged.
async fn replace(grid: &Loaded, name: &str) -> anyhow::Result<(f64, Vec<f64>)> {
    let (leader, _) = grid.leader()?;
    let number = leader.trim_start_matches('c').parse::<usize>()? - 1;
    let (connection, origin) = grid.connection(number).await?;
    let mut client = Jobs::with_origin(connection, origin);
    let before = voters(grid, number).await?;
    grid.grid.dev("lose", &[name]).ok();
    grid.grid.dev("restart", &[name]).ok();
    let start = Instant::now();
    let mut waits = Vec::new();
    loop {
        for _ in 0..20 {
            let asked = Instant::now();
            clients::submit_all(&mut client, vec![clients::job("true".to_owned())]).await?;
            waits.push(asked.elapsed().as_secs_f64() * 1000.0);
            sleep(Duration::from_millis(5)).await;
        }
        let now = voters(grid, number).await?;
        if now.len() == 3 && now != before {
            return Ok((start.elapsed().as_secs_f64(), waits));
        }
        ensure!(start.elapsed() < TIMEOUT, "`{name}` isn't replaced");
    }
}

/// The disks that vote, as this coordinator says.
async fn voters(grid: &Loaded, number: usize) -> anyhow::Result<BTreeSet<u64>> {
    let mut client = ClusterServiceClient::new(grid.channel(number).await?);
    let status = client
        .get_cluster_status(GetClusterStatusRequest {})
        .await?
        .into_inner();
    let voters = status
        .members
        .iter()
        .filter(|member| member.state == "voter" && member.reachable);
    Ok(voters.map(|member| member.id).collect())
}

/// The percentile `hundredths` of the values.
fn percentile(mut values: Vec<f64>, hundredths: usize) -> f64 {
    values.sort_by(f64::total_cmp);
    let worst = values.last().copied().unwrap_or_default();
    eprintln!(
        "  {} submits while a coordinator was replaced, the worst of {worst:.1} ms",
        values.len()
    );
    values[values.len() * hundredths / 100]
}

/// Whether a process exists and is not a zombie.
fn is_there(pid: u64) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    status
        .lines()
        .any(|line| line.starts_with("State:") && !line.contains('Z'))
}

/// Whether this coordinator answers, and has applied as far as the others at the time of the question.
async fn serves(grid: &Loaded, number: usize, name: &str) -> anyhow::Result<bool> {
    let mut client = ClusterServiceClient::new(grid.channel(number).await?);
    let status = client
        .get_cluster_status(GetClusterStatusRequest {})
        .await?
        .into_inner();
    Ok(status
        .members
        .iter()
        .any(|member| member.name == name && !member.digest.is_empty()))
}
