//! The real processes of `cargo xtask prove`: a grid under random faults, with jobs of every kind and racing clients.

mod audit;
mod deliveries;
mod faults;
mod history;
mod jobs;
mod kinds;
mod model;
mod period;
mod random;
mod site;

use std::{fmt::Display, fs, path::PathBuf, sync::Arc, thread, time::Duration};

use anyhow::{Context, ensure};
use clap::Parser;
use e2e::{COORDINATORS, Grid};

use crate::{
    period::Period,
    random::Random,
    site::{Site, WORKERS, joined},
};

/// A run of this length must use every feature. In a shorter one, the faults may prevent that.
const FULL_RUN_SECONDS: u64 = 300;

/// Runs a grid under random faults, and checks that it keeps its guarantees. Needs root
#[derive(Parser)]
struct Options {
    /// How long faults are injected
    #[arg(long)]
    seconds: u64,
    /// The seed of the faults
    #[arg(long)]
    seed: u64,
    /// A Python that has the package `millgrid`; without it, no functions are called
    #[arg(long)]
    python: Option<PathBuf>,
    /// Write accounting to the temporary database of `pg_virtualenv`, which must start this program
    #[arg(long)]
    accounting: bool,
    /// The directory for the programs' logs, and for a history that isn't linearizable
    #[arg(long)]
    evidence: PathBuf,
}

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    fs::create_dir_all(&options.evidence)?;
    let s3 = Grid::start(e2e::Options {
        workers: 0,
        ..e2e::Options::default()
    });
    let site = Site::start(&s3, options.accounting)?;
    let result = run(&site, &options);
    for name in COORDINATORS.iter().chain(&WORKERS) {
        fs::write(
            options.evidence.join(format!("{name}.log")),
            site.cluster().log(name),
        )?;
    }
    result.with_context(|| {
        format!(
            "seed {} failed; the logs are in {}",
            options.seed,
            options.evidence.display()
        )
    })
}

fn run(site: &Site, options: &Options) -> anyhow::Result<()> {
    jobs::prepare(site)?;
    let connect = || anyhow::Ok(client::Grid::connect(site.client_settings(&COORDINATORS)?)?);
    let budget = site.as_client(async || audit::budget(&connect()?).await)?;
    let period = &Arc::new(Period::start(Duration::from_secs(options.seconds)));
    let seed = options.seed;
    let (history, faults, submitted, calls) = thread::scope(|scope| {
        let faults = scope.spawn(|| period.watch(faults::run(site, Random::new(seed), period)));
        let submitted =
            scope.spawn(|| period.watch(jobs::submit(site, Random::new(!seed), period)));
        let calls = options
            .python
            .as_ref()
            .map(|python| scope.spawn(|| jobs::call_functions(site, python, period)));
        let history = site.as_client(async || history::record(site, seed, period).await);
        (
            history,
            joined(faults),
            joined(submitted),
            calls.map(joined),
        )
    });
    let mut history = history?;
    let faults = faults?;
    let submitted = submitted?;
    let mut audit = site.as_client(async || {
        let grid = connect()?;
        history.read_all(&grid, period).await?;
        audit::run(site, &grid, &submitted, &budget).await
    })?;
    faults::recovered(site, None)?;

    println!("{} s with seed {seed}", options.seconds);
    println!(
        "faults: {}",
        counted(faults.iter().map(|(fault, count)| (fault.name(), count)))
    );
    println!("jobs: {}", counted(&audit.jobs_by_kind));
    println!(
        "attempts of {} tasks, by cause of their end: {}",
        audit.tasks,
        counted(&audit.attempts)
    );
    let victims = fs::read_to_string(site.work.join("victims"))?;
    println!("attempts on broken workers: {}", victims.lines().count());
    for (feature, count) in &audit.features {
        println!("{feature}: {count}");
        audit.failed.extend(
            (*count == 0 && options.seconds >= FULL_RUN_SECONDS).then(|| format!("no {feature}")),
        );
    }
    if let Some(jobs::Programs {
        right,
        gave_up,
        failed,
    }) = calls
    {
        audit.failed.extend(failed);
        audit
            .failed
            .extend((right == 0).then(|| "no Python program got its results".to_owned()));
        println!("Python programs: {right} with right results, {gave_up} gave up during an outage");
    }
    let history::Counts {
        jobs,
        acknowledged_writes,
        unanswered_writes,
        reads,
    } = history.check(&options.evidence)?;
    println!(
        "linearizable: {acknowledged_writes} acknowledged writes, {unanswered_writes} without an answer and {reads} reads, on {jobs} jobs"
    );
    println!(
        "{} lost, {} doubled, {} failed",
        audit.lost.len(),
        audit.doubled.len(),
        audit.failed.len()
    );
    let broken = [audit.lost, audit.doubled, audit.failed].concat();
    ensure!(broken.is_empty(), "{}", broken.join("\n"));
    // The history ends with one read of each job.
    ensure!(
        acknowledged_writes > 0 && reads > jobs && audit.tasks > 0,
        "too few answers to prove anything"
    );
    Ok(())
}

/// A total, and its parts in parentheses.
fn counted<'a>(counts: impl IntoIterator<Item = (impl Display, &'a u64)>) -> String {
    let (parts, counts): (Vec<String>, Vec<u64>) = counts
        .into_iter()
        .map(|(name, count)| (format!("{name} {count}"), count))
        .unzip();
    format!("{} ({})", counts.iter().sum::<u64>(), parts.join(", "))
}
