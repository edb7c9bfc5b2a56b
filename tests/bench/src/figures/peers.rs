//! Millgrid beside other systems. They take turns in each round, since the machine's speed may change meanwhile.
//!
//! Where a system can be used in several ways, all are measured and the fastest counts. Everything runs in a network
//! namespace of its own, because some peers listen on all addresses without authentication.

mod etcd;
mod functions;
mod schedulers;
mod store;
mod tasks;

use std::{
    collections::BTreeMap,
    fs::File,
    path::Path,
    process::{Child, Command, Stdio},
};

use anyhow::{Context, ensure};
use e2e::Network;

use super::Measurement;
use crate::figure::{Figure, median};

pub const MEASUREMENTS: [Measurement; 3] = [
    Measurement {
        bars: &tasks::BARS,
        measure: || isolated(tasks::measure),
    },
    Measurement {
        bars: &store::BARS,
        measure: || isolated(|| super::without_workers(store::measure)),
    },
    Measurement {
        bars: &functions::BARS,
        measure: || isolated(functions::measure),
    },
];

/// The start of a figure's name, and the title of its panel in the chart.
pub const PANELS: [(&str, &str); 5] = [
    ("peers_tasks", "Tiny tasks a second"),
    ("peers_submits", "Durable writes a second, 64 clients"),
    ("peers_reads", "Linearizable reads a second, 64 clients"),
    ("peers_map", "Python calls a second"),
    (
        "peers_call",
        "Milliseconds for one Python call (less is better)",
    ),
];

/// The end of a figure's name, and the peer that it stands for.
pub const PEERS: [(&str, &str); 7] = [
    ("loop", "spawn loop"),
    ("hq", "HyperQueue"),
    ("parallel", "GNU parallel"),
    ("slurm", "Slurm"),
    ("etcd", "etcd"),
    ("ray", "Ray"),
    ("dask", "Dask"),
];

fn isolated(measure: fn() -> anyhow::Result<Vec<Figure>>) -> anyhow::Result<Vec<Figure>> {
    Network::of(&["peers"])
        .context("can't create a network namespace")?
        .on("peers", measure)
}

/// One system's rates, by the way in which it was used.
#[derive(Default)]
struct RatesByMode(BTreeMap<String, Vec<f64>>);

impl RatesByMode {
    fn add(&mut self, way: &str, rate: f64) {
        self.0.entry(way.to_owned()).or_default().push(rate);
    }

    /// Prints all ways, and returns the rates of the fastest.
    fn fastest(self, system: &str) -> Vec<f64> {
        self.0
            .iter()
            .for_each(|(way, rates)| eprintln!("  {system}, {way}: {rates:.0?} a second"));
        let by_median = |one: &Vec<f64>, other: &Vec<f64>| {
            median(one.clone()).total_cmp(&median(other.clone()))
        };
        self.0.into_values().max_by(by_median).unwrap_or_default()
    }
}

/// A peer's server, which is killed when this is dropped.
struct Daemon(Child);

impl Daemon {
    fn start(command: &mut Command, log: &Path) -> anyhow::Result<Self> {
        let log = File::create(log)?;
        let child = command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn();
        Ok(Self(child.with_context(|| {
            format!("can't run {}", command.get_program().display())
        })?))
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // An error means that the process has ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The standard output of a command that must succeed.
fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command.stdin(Stdio::null()).output();
    let output =
        output.with_context(|| format!("can't run {}", command.get_program().display()))?;
    ensure!(
        output.status.success(),
        "{command:?} failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// Prints a peer's version; fails if the program is missing.
fn print_version(program: &str, option: &str) -> anyhow::Result<()> {
    eprintln!(
        "  {}",
        output(Command::new(program).arg(option))?
            .lines()
            .next()
            .unwrap_or(program)
    );
    Ok(())
}
