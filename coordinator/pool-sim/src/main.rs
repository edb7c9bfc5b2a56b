//! Compares pools with target tracking on the traces of this repository, and plays days on which everything goes wrong.

use std::{
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::Parser;
use pool_sim::{Outcome, Policy, PoolTerms, Terms, Trace, play, storm};
use proto::v1::Capacity;

/// A pool's mean wait may be at most this fraction of target tracking's, at no more machine hours.
const MAX_WAIT: f64 = 0.7;

/// Compares pools with target tracking, or plays days on which everything goes wrong
#[derive(Parser)]
#[command(name = "forecast", bin_name = "cargo run -p pool-sim --")]
enum Options {
    /// Play traces under both
    Compare {
        /// A folder of traces in CSV
        folder: PathBuf,
    },
    /// Play days with lost leaders, repeated, late and half-done calls, machines that never join, and spot storms
    Storm {
        /// How many days
        #[arg(long, default_value_t = 1_000)]
        days: u64,
        /// The first one's seed; the others follow
        #[arg(long, default_value_t = 0)]
        seed: u64,
    },
}

fn main() -> ExitCode {
    let is_good = match Options::parse() {
        Options::Compare { folder } => compare_all(&folder),
        Options::Storm { days, seed } => weather(seed, days),
    };
    if is_good {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn compare_all(folder: &Path) -> bool {
    let files = fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let mut traces: Vec<PathBuf> = files
        .filter(|path| path.extension().is_some_and(|end| end == "csv"))
        .collect();
    traces.sort();
    if traces.is_empty() {
        eprintln!("error: no traces in `{}`", folder.display());
        return false;
    }
    println!(
        "{:<14}{:<18}{:>10}{:>10}{:>10}",
        "trace", "", "mean wait", "95% wait", "hours"
    );
    traces.iter().fold(true, |all, trace| compare(trace) & all)
}

/// The machines on which traces are compared. The pool has its defaults.
fn terms() -> Terms {
    let machine = Capacity {
        cpu_milli: 4_000,
        memory_mib: 15_360,
        ..Capacity::default()
    };
    Terms::of(vec![PoolTerms {
        boot_ms: 90_000,
        ..PoolTerms::new("pool", 50, machine)
    }])
}

fn compare(path: &Path) -> bool {
    let name = path.file_stem().unwrap_or_default().to_string_lossy();
    let trace = fs::read(path).map_err(|error| error.to_string());
    let trace = trace.and_then(|text| Trace::read(&text).map_err(|error| error.to_string()));
    let outcomes = trace.and_then(|trace| {
        let played = |policy| play(&trace, &terms(), policy).map_err(|error| error.to_string());
        let always = Outcome {
            machine_ms: trace.least_machine_ms(&terms().pools[0].machine),
            ..played(Policy::Always)?
        };
        Ok([played(Policy::Pool)?, played(Policy::Tracking)?, always])
    });
    let outcomes = match outcomes {
        Ok(outcomes) => outcomes,
        Err(error) => {
            eprintln!("error: {}: {error}", path.display());
            return false;
        }
    };
    for (who, one) in ["pool", "target tracking", "clairvoyant bound"]
        .into_iter()
        .zip(&outcomes)
    {
        let mean = one.mean_wait_seconds();
        let most = one.wait_seconds(950);
        println!(
            "{name:<14}{who:<18}{mean:>8.1} s{most:>8.0} s{:>10.1}",
            one.machine_hours()
        );
    }
    let [pool, tracking, _] = outcomes;
    let wait = pool.mean_wait_seconds() / tracking.mean_wait_seconds();
    let cost = pool.machine_hours() / tracking.machine_hours();
    let is_met = wait <= MAX_WAIT && cost <= 1.0;
    let word = if is_met { "ok" } else { "MISSED" };
    println!(
        "{name:<14}{wait:.2} of the wait (at most {MAX_WAIT}), {cost:.3} of the hours (at most 1): {word}\n"
    );
    is_met
}

fn weather(first: u64, days: u64) -> bool {
    let mut tasks = 0;
    let mut machines = 0;
    let mut leaders = 0;
    let mut lost = 0;
    let mut broken = 0;
    for seed in first..first.saturating_add(days) {
        let day = storm(seed);
        tasks += day.tasks;
        machines += u64::from(day.machines);
        leaders += day.leaders;
        lost += day.lost;
        if !day.is_weathered() {
            broken += 1;
            println!(
                "day {seed}: {day:?}\n  again: cargo run --release -p pool-sim -- storm --days 1 --seed {seed}"
            );
        }
    }
    println!(
        "{days} days, {tasks} tasks, {machines} machines, {leaders} leaders, {lost} attempts lost; {broken} days broken"
    );
    broken == 0
}
