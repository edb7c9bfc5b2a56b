//! Dispatch without processes: grants, ends and everything between, through the replicated log.

use std::time::{Duration, Instant};

use anyhow::ensure;
use tokio::time::sleep;

use super::TIMEOUT;
use crate::{
    figure::{Bar, Figure, median},
    load::{Fleet, Jobs, Loaded, Snapshot, check, clients, process},
};

const RATE: Bar = Bar::at_least("dispatch_rate", "tasks/s", 60_000.0, 200_000.0);
const CPU: Bar = Bar::at_most("dispatch_leader_cpu_us", "us", 8.0, 3.0);
const DEPTH: Bar = Bar::at_least("dispatch_depth_ratio", "tasks/s", 0.9, 1.0);

/// The bounds of this module's figures.
pub const BARS: [Bar; 3] = [RATE, CPU, DEPTH];

/// Simulated workers, and tasks that each may run at once: 10,000 slots.
pub const SESSIONS: usize = 100;
pub const SLOTS: u64 = 100;
/// Tasks of one array.
const ARRAY: u64 = 10_000;
/// Arrays of one submit.
const ARRAYS_PER_SUBMIT: u64 = 100;
/// Tasks that are queued when there are few, and when there are many.
pub const SHALLOW: u64 = 10_000;
const DEEP: u64 = 10_000_000;
/// Measurement windows at each queue depth.
const WINDOWS: usize = 3;
const WINDOW: Duration = Duration::from_secs(3);

/// Arrays are submitted as fast as they are taken, so that the depth stays as it is; first with few tasks queued, then
/// with many.
pub async fn measure(grid: &Loaded) -> anyhow::Result<Vec<Figure>> {
    let (_, leader) = grid.leader()?;
    let client = clients::connect(grid, 1).await?.remove(0);
    let fleet = Fleet::start(grid, SESSIONS, SLOTS, TIMEOUT).await?;
    let mut queue = Queue::new(client.clone(), &fleet);

    let shallow = queue.windows(&fleet, leader, SHALLOW).await?;
    eprintln!("  {SHALLOW} queued: {shallow}");
    let deep = queue.windows(&fleet, leader, DEEP).await?;
    eprintln!("  {DEEP} queued: {deep}");

    // Draining stops new grants and lets the granted tasks end.
    fleet.drain(grid).await?;
    let done = fleet.quiet(TIMEOUT).await?;
    ensure!(
        done.fenced == 0 && done.lost == 0,
        "sessions were lost: {done:?}"
    );
    check::ends(grid, client, done.accepted).await?;
    let rates = [shallow.rates.clone(), deep.rates.clone()].concat();
    let cpus = [shallow.cpus, deep.cpus].concat();
    Ok(vec![
        RATE.measured(&rates),
        CPU.measured(&cpus),
        DEPTH.against(&deep.rates, median(shallow.rates)),
    ])
}

/// The measurements at one queue depth.
pub struct Windows {
    /// Tasks a second, in each window.
    pub rates: Vec<f64>,
    cpus: Vec<f64>,
}

impl std::fmt::Display for Windows {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let rate = median(self.rates.clone());
        let cpu = median(self.cpus.clone());
        write!(f, "{rate:.0} tasks/s, {cpu:.2} us of the leader's cpu each")
    }
}

/// The submitter that keeps the queue filled.
pub struct Queue {
    client: Jobs,
    arrays: u64,
    /// Tasks that were granted before this submitter began.
    earlier: u64,
}

impl Queue {
    /// A submitter for a fleet that has nothing else to do.
    pub fn new(client: Jobs, fleet: &Fleet) -> Self {
        Self {
            client,
            arrays: 0,
            earlier: fleet.now().granted,
        }
    }

    /// Keeps so many tasks queued and measures meanwhile; the first second doesn't count.
    pub async fn windows(
        &mut self,
        fleet: &Fleet,
        leader: u64,
        depth: u64,
    ) -> anyhow::Result<Windows> {
        let mut windows = Windows {
            rates: Vec::new(),
            cpus: Vec::new(),
        };
        self.fill(fleet, depth).await?;
        self.keep(fleet, depth, Duration::from_secs(1)).await?;
        for _ in 0..WINDOWS {
            let start = Instant::now();
            let before = fleet.now();
            let cpu = process::cpu_seconds(leader)?;
            self.keep(fleet, depth, WINDOW).await?;
            let ends = (fleet.now().accepted - before.accepted) as f64;
            ensure!(ends > 0.0, "no task ended");
            windows.rates.push(ends / start.elapsed().as_secs_f64());
            windows
                .cpus
                .push((process::cpu_seconds(leader)? - cpu) * 1e6 / ends);
        }
        Ok(windows)
    }

    /// Keeps `depth` tasks queued for `span`.
    pub async fn keep(&mut self, fleet: &Fleet, depth: u64, span: Duration) -> anyhow::Result<()> {
        let start = Instant::now();
        while start.elapsed() < span {
            self.fill(fleet, depth).await?;
            sleep(Duration::from_millis(2)).await;
        }
        Ok(())
    }

    /// Submits until at least so many tasks are queued.
    async fn fill(&mut self, fleet: &Fleet, depth: u64) -> anyhow::Result<()> {
        loop {
            let missing = depth
                .saturating_sub(self.queued(fleet.now()))
                .div_ceil(ARRAY)
                .min(ARRAYS_PER_SUBMIT);
            if missing == 0 {
                return Ok(());
            }
            let specs = (0..missing)
                .map(|_| clients::array(String::new(), ARRAY))
                .collect();
            self.arrays += clients::submit_all(&mut self.client, specs).await?.len() as u64;
        }
    }

    fn queued(&self, now: Snapshot) -> u64 {
        (self.arrays * ARRAY).saturating_sub(now.granted - self.earlier)
    }
}
