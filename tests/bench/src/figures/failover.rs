//! The leader dies under load: how long until the next write is acknowledged.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::ensure;
use e2e::CommandLine;
use proto::v1::SubmitJobRequest;

use super::TIMEOUT;
use crate::{
    figure::{Bar, Figure},
    load::{Fleet, Loaded, check, clients, process},
};

const FAILOVER: Bar = Bar::at_most("failover_s", "s", 1.5, 0.6);
const WORST: Bar = Bar::at_most("failover_worst_s", "s", 5.0, 2.0);

/// The bounds of this module's figures.
pub const BARS: [Bar; 2] = [FAILOVER, WORST];

/// The number of times that the leader is killed.
const KILLS: usize = 20;
/// Workers that end tasks meanwhile, and their slots.
const SESSIONS: usize = 20;
const SLOTS: u64 = 10;
/// Tasks that are queued at each kill.
const TASKS: u64 = 200_000;

/// Measures from the kill to the answer to a submit that began right after it and was repeated, under one request id,
/// as the client crate does it.
pub async fn measure(grid: &Loaded) -> anyhow::Result<Vec<Figure>> {
    let fleet = Fleet::start(grid, SESSIONS, SLOTS, TIMEOUT).await?;
    let client = grid.client()?;
    let mut seconds = Vec::new();
    let mut acknowledged = Vec::new();
    // One stream of submits stays open through all the kills.
    let over = Arc::new(AtomicBool::new(false));
    let streamed = tokio::spawn(stream(client.clone(), Arc::clone(&over)));
    for round in 0..KILLS {
        let spec = clients::array(format!("load-{round}"), TASKS);
        let load = client
            .jobs()
            .submit(SubmitJobRequest {
                spec: Some(spec.into()),
                ..Default::default()
            })
            .await?;
        acknowledged.push((load.id, load.name));
        fleet.all_attached(TIMEOUT).await?;
        ends_arrive(&fleet).await?;
        let (name, pid) = grid.leader()?;
        let start = Instant::now();
        process::kill(pid)?;
        let spec = Some(clients::job(format!("after-{round}")).into());
        let job = client
            .jobs()
            .submit(SubmitJobRequest {
                spec,
                ..Default::default()
            })
            .await?;
        seconds.push(start.elapsed().as_secs_f64());
        acknowledged.push((job.id, job.name));
        ends_arrive(&fleet).await?;
        grid.grid.dev("restart", &[&name]).ok();
        grid.grid.check_replicas();
    }
    over.store(true, Ordering::Relaxed);
    let streamed = streamed.await??;
    eprintln!(
        "  {} jobs submitted in one stream meanwhile",
        streamed.len()
    );
    let cancel = |id| proto::v1::CancelJobRequest {
        job_id: id,
        ..Default::default()
    };
    for (id, _) in &acknowledged {
        client.jobs().cancel(cancel(*id)).await?;
    }
    acknowledged.extend(streamed);
    let done = fleet.quiet(TIMEOUT).await?;
    ensure!(done.lost == 0, "{} sessions were lost", done.lost);
    let own = clients::connect(grid, 1).await?.remove(0);
    check::submits(grid, own.clone(), &acknowledged).await?;
    check::ends_at_least(grid, own, done.accepted).await?;
    let worst = seconds.iter().copied().fold(0.0, f64::max);
    Ok(vec![FAILOVER.measured(&seconds), WORST.measured(&[worst])])
}

/// Submits jobs one by one until it is told to stop; their numbers and names.
async fn stream(client: client::Grid, over: Arc<AtomicBool>) -> anyhow::Result<Vec<(u64, String)>> {
    let mut stream = client.jobs().stream();
    let mut acknowledged = Vec::new();
    while !over.load(Ordering::Relaxed) {
        for _ in 0..4 {
            let number = stream.submit(clients::job(String::new())).await?;
            ensure!(number > 0, "numbers begin at 1");
        }
        while let Some(decided) = stream.next().await? {
            let job = decided
                .job
                .map_err(|refused| anyhow::anyhow!("refused: {}", refused.message))?;
            acknowledged.push((job, String::new()));
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    stream.close().await?;
    Ok(acknowledged)
}

/// Waits until ends are acknowledged.
async fn ends_arrive(fleet: &Fleet) -> anyhow::Result<()> {
    let before = fleet.now().accepted;
    let start = Instant::now();
    while fleet.now().accepted == before {
        ensure!(start.elapsed() < TIMEOUT, "no task ends any more");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}
