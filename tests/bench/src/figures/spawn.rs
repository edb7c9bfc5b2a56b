//! `spawn_ratio`: tiny tasks against the bare loop that does nothing but start and wait.

use std::{
    path::{Path, PathBuf},
    process::Command,
    time::Instant,
};

use anyhow::{Context, ensure};
use e2e::{CommandLine, Grid, Options};

use crate::figure::{Bar, Figure, median};

/// The figure's name and bounds.
pub const RATIO: Bar = Bar::at_least("spawn_ratio", "tasks/s", 0.8, 0.85);
/// The same tasks under `dev --sandbox`, against those without. The measurement needs root.
pub const SANDBOXED: Bar = Bar::at_least("spawn_ratio_sandboxed", "tasks/s", 0.8, 0.9);

/// Tasks, and processes of the bare loop.
pub const TASKS: u32 = 10_000;
/// Single runs differ by a tenth.
const ROUNDS: usize = 5;

/// Runs the bare loop and new grids in turn, since the machine's speed may change meanwhile.
pub fn measure() -> anyhow::Result<Vec<Figure>> {
    let folder = tempfile::tempdir()?;
    let program = compile_loop(folder.path())?;
    let mut loops = Vec::new();
    let mut plain = Vec::new();
    let mut sandboxed = Vec::new();
    for _ in 0..ROUNDS {
        loops.push(bare(&program)?);
        plain.push(rate(&Grid::start(options())));
        sandboxed.extend(
            Grid::start_sandboxed(options())
                .filter(|grid| has_sandbox(grid))
                .map(|grid| rate(&grid)),
        );
    }
    eprintln!("  a second: bare {loops:.0?}, grid {plain:.0?}, sandboxed {sandboxed:.0?}");
    Ok(vec![
        RATIO.against(&plain, median(loops)),
        SANDBOXED.against(&sandboxed, median(plain)),
    ])
}

/// A grid that runs two tasks at a time, as the bare loop does.
pub fn options() -> Options {
    Options {
        workers: 2,
        cpus: 1,
        ..Options::default()
    }
}

/// Compiles the bare loop into a directory.
pub fn compile_loop(folder: &Path) -> anyhow::Result<PathBuf> {
    let program = folder.join("spawn");
    super::compile(&program, include_str!("spawn.c"), "-pthread")?;
    Ok(program)
}

/// The rate of the bare loop, in processes per second.
pub fn bare(program: &Path) -> anyhow::Result<f64> {
    let output = Command::new(program)
        .arg(TASKS.to_string())
        .output()
        .context("can't run the bare loop")?;
    ensure!(output.status.success(), "the bare loop failed");
    let seconds: f64 = String::from_utf8_lossy(&output.stdout)
        .trim()
        .parse()
        .context("it prints no seconds")?;
    Ok(f64::from(TASKS) / seconds)
}

/// Tasks a second, from the start of `submit` to the end of `wait`.
pub fn rate(grid: &Grid) -> f64 {
    let array = format!("0-{}", TASKS - 1);
    let start = Instant::now();
    grid.millgrid(["submit", "--wait", "--array", &array, "--", "/bin/true"])
        .ok();
    f64::from(TASKS) / start.elapsed().as_secs_f64()
}

/// Whether the machine allows more than a user for each task.
fn has_sandbox(grid: &Grid) -> bool {
    grid.worker("worker-1")["labels"]["sandbox"] == "on"
}
