//! Time and memory with a million jobs, relative to a tenth of them. Neither may grow faster than the work.

use std::{
    io::{BufRead, BufReader},
    process::Stdio,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use e2e::{COORDINATORS, Grid};
use proto::v1::GetJobRequest;
use tokio::time::sleep;

use super::{
    TIMEOUT,
    dispatch::{SESSIONS, SLOTS},
    million, milliseconds, shrunk,
};
use crate::{
    figure::{Bar, Figure, median},
    load::{Fleet, Loaded, carry, check, clients, process},
};

/// The factor by which a ratio may exceed that of the work, since single runs differ as much.
const NOISE: f64 = 1.25;

const fn bar(name: &'static str, unit: &'static str, work: f64) -> Bar {
    Bar::at_most(name, unit, NOISE * work, work)
}

/// In the order in which `round` measures them.
pub const BARS: [Bar; 10] = [
    bar("scaling_submit_s", "s", 10.0),
    bar("scaling_submit_mb", "MB", 10.0),
    bar("scaling_list_s", "s", 10.0),
    bar("scaling_list_mb", "MB", 1.0),
    bar("scaling_show_ms", "ms", 1.0),
    bar("scaling_show_mb", "MB", 1.0),
    bar("scaling_restart_s", "s", 10.0),
    bar("scaling_restart_mb", "MB", 10.0),
    bar("scaling_dispatch_s", "s", 10.0),
    bar("scaling_dispatch_mb", "MB", 10.0),
];

const ROUNDS: usize = 3;
const SHOWS: u64 = 21;

/// Measures both sizes in turn, each on a new grid.
pub fn measure() -> anyhow::Result<Vec<Figure>> {
    let mut tenths = Vec::new();
    let mut wholes = Vec::new();
    for _ in 0..ROUNDS {
        for (rounds, jobs) in [
            (&mut tenths, million::JOBS / 10),
            (&mut wholes, million::JOBS),
        ] {
            let grid = Loaded::start(0)?;
            rounds.push(carry(round(
                &grid,
                shrunk(jobs).next_multiple_of(million::BATCH),
            ))?);
        }
    }
    let column =
        |rounds: &[Vec<f64>], at: usize| rounds.iter().map(|round| round[at]).collect::<Vec<f64>>();
    Ok(BARS
        .iter()
        .enumerate()
        .map(|(at, bar)| bar.beside(&column(&wholes, at), &column(&tenths, at)))
        .collect())
}

/// The time of each step, and the peak memory of the process that does its work.
async fn round(grid: &Loaded, jobs: u64) -> anyhow::Result<Vec<f64>> {
    let (leader, pid) = grid.leader()?;
    let mut clients = clients::connect(grid, million::CALLS).await?;
    let start = Instant::now();
    million::submit(&clients, jobs, million::BATCH).await?;
    let submit = (start.elapsed().as_secs_f64(), process::peak_bytes(pid)?);
    clients[0]
        .get_job(GetJobRequest {
            job_id: jobs,
            last: false,
        })
        .await
        .context("the newest job is lost")?;

    let (time, peak, rows) = command(&grid.grid, &["ls", "-o", "jsonl"])?;
    ensure!(rows == jobs, "`ls` has {rows} rows of {jobs}");
    let list = (time.as_secs_f64(), peak);

    let mut times = Vec::new();
    let mut peaks = Vec::new();
    for number in 1..=SHOWS {
        let (time, peak, _) = command(&grid.grid, &["show", &(number * jobs / SHOWS).to_string()])?;
        times.push(milliseconds(time));
        peaks.push(peak);
    }
    let show = (median(times), median(peaks));

    let follower = COORDINATORS
        .into_iter()
        .find(|name| *name != leader)
        .context("there are others")?;
    let restart = (
        million::restart(grid, follower).await?,
        process::peak_bytes(grid.pid(follower)?)?,
    );

    let start = Instant::now();
    let fleet = Fleet::start(grid, SESSIONS, SLOTS, TIMEOUT).await?;
    while fleet.now().accepted < jobs {
        ensure!(
            start.elapsed() < TIMEOUT,
            "only {} of {jobs} tasks have ended",
            fleet.now().accepted
        );
        sleep(Duration::from_millis(5)).await;
    }
    let dispatch = (start.elapsed().as_secs_f64(), process::peak_bytes(pid)?);
    eprintln!(
        "  {jobs} jobs submitted, listed and run; {}",
        check::digests(grid)
    );
    Ok([submit, list, show, restart, dispatch]
        .into_iter()
        .flat_map(|(time, bytes)| [time, bytes / 1e6])
        .collect())
}

/// Runs `millgrid`, and returns its duration, its peak memory in bytes and its number of lines.
fn command(grid: &Grid, arguments: &[&str]) -> anyhow::Result<(Duration, f64, u64)> {
    let start = Instant::now();
    let mut child = grid.command(arguments).stderr(Stdio::inherit()).spawn()?;
    let stdout = BufReader::new(child.stdout.take().context("no pipe")?);
    let lines = thread::spawn(move || stdout.lines().map_while(Result::ok).count() as u64);
    let mut peak = None;
    while child.try_wait()?.is_none() {
        peak = process::peak_bytes(child.id().into()).ok().or(peak);
        thread::sleep(start.elapsed() / 100);
    }
    let time = start.elapsed();
    ensure!(
        child.wait()?.success(),
        "`millgrid {}` failed",
        arguments[0]
    );
    Ok((
        time,
        peak.context("the command's memory can't be read")?,
        lines.join().unwrap_or_default(),
    ))
}
