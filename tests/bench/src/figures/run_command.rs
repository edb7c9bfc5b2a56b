//! `run_ratio`: the time that following a short task's output adds to waiting for its end.

use std::time::Instant;

use anyhow::ensure;
use e2e::{Grid, Options};

use super::milliseconds;
use crate::figure::{Bar, Figure};

/// The figure's name and bounds.
pub const RATIO: Bar = Bar::at_most("run_ratio", "ms", 1.15, 1.0);

const ROUNDS: usize = 41;

/// Runs `run` and `submit --wait` in turns on an idle grid.
pub fn measure() -> anyhow::Result<Vec<Figure>> {
    let grid = Grid::start(Options::default());

    let mut runs = Vec::new();
    let mut submits = Vec::new();
    for _ in 0..ROUNDS {
        runs.push(time(&grid, &["run"])?);
        submits.push(time(&grid, &["submit", "--wait"])?);
    }
    Ok(vec![RATIO.beside(&runs, &submits)])
}

/// The milliseconds of a command whose task is still running when its log is first read.
fn time(grid: &Grid, verb: &[&str]) -> anyhow::Result<f64> {
    let mut command = grid.command(verb);
    command.args(["--", "sleep", "0.02"]);

    let start = Instant::now();
    let output = command.output()?;
    let elapsed = start.elapsed();

    let complaint = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{verb:?} failed: {complaint}");
    Ok(milliseconds(elapsed))
}
