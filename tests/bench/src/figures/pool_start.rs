//! `pool_start_ms`: what a task on a grid without workers waits beyond a machine's boot time.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use e2e::{CommandLine, Grid, Options};

use super::milliseconds;
use crate::figure::{Bar, Figure};

/// The figure's name and bounds.
pub const START: Bar = Bar::at_most("pool_start_ms", "ms", 1000.0, 300.0);

/// Rounds to measure; the median counts.
const ROUNDS: usize = 5;
const BOOT: Duration = Duration::from_secs(2);

/// Times `millgrid run` under `dev --pool cpu=0..4` until the task reads the clock, less the boot time.
pub fn measure() -> anyhow::Result<Vec<Figure>> {
    let rounds = (0..ROUNDS)
        .map(|_| once())
        .collect::<anyhow::Result<Vec<f64>>>()?;
    Ok(vec![START.measured(&rounds)])
}

fn once() -> anyhow::Result<f64> {
    let grid = Grid::start(Options {
        workers: 0,
        ..Options::default()
    });
    grid.dev("down", &[]).ok();
    grid.start_again(&[
        "--detach",
        "--pool",
        "cpu=0..4",
        "--boot",
        &format!("{}s", BOOT.as_secs()),
    ]);
    let before = SystemTime::now().duration_since(UNIX_EPOCH)?;
    let clock = grid.millgrid(["run", "--", "date", "+%s%N"]).ok().stdout;
    let started = Duration::from_nanos(clock.trim().parse().context("the task printed no time")?);
    Ok(milliseconds(
        started
            .checked_sub(before + BOOT)
            .context("the task started before a machine had booted")?,
    ))
}
