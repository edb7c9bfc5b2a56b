//! The command line itself: its help, a long list, and a large sweep.

use std::{
    fs::File,
    io::{BufRead, BufReader, BufWriter, Write},
    process::Stdio,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use e2e::{CommandLine, Grid};

use super::milliseconds;
use crate::{
    figure::{Bar, Figure},
    load::{Loaded, carry, clients, process},
};

const HELP: Bar = Bar::at_most("cli_help_ms", "ms", 20.0, 10.0);
const FIRST_ROW: Bar = Bar::at_most("cli_ls_first_ms", "ms", 100.0, 30.0);
const ALL_ROWS: Bar = Bar::at_most("cli_ls_all_s", "s", 2.0, 1.0);
const SWEEP: Bar = Bar::at_most("cli_sweep_s", "s", 5.0, 2.0);
const SWEEP_MEMORY: Bar = Bar::at_most("cli_sweep_mb", "MB", 100.0, 50.0);

/// The bounds of this module's figures.
pub const BARS: [Bar; 5] = [HELP, FIRST_ROW, ALL_ROWS, SWEEP, SWEEP_MEMORY];

const JOBS: usize = 100_000;
const ROWS: u64 = 1_000_000;
const ROUNDS: usize = 3;

/// Measures on a grid without workers, so accepted jobs stay queued.
pub fn measure() -> anyhow::Result<Vec<Figure>> {
    let loaded = Loaded::start(0)?;
    let grid = &loaded.grid;
    let helps: Vec<f64> = (0..21).map(|_| help(grid)).collect::<anyhow::Result<_>>()?;
    carry(async {
        let mut stream = loaded.client()?.jobs().stream();
        for number in 0..JOBS {
            stream.submit(clients::job(format!("job-{number}"))).await?;
        }
        Ok(stream.close().await?)
    })?;
    let (first, all): (Vec<f64>, Vec<f64>) = (0..ROUNDS)
        .map(|_| list(grid))
        .collect::<anyhow::Result<_>>()?;
    let (times, peaks): (Vec<f64>, Vec<f64>) = (0..ROUNDS)
        .map(|round| sweep(grid, round))
        .collect::<anyhow::Result<_>>()?;
    Ok(BARS
        .iter()
        .zip([helps, first, all, times, peaks])
        .map(|(bar, samples)| bar.measured(&samples))
        .collect())
}

/// Milliseconds for the longest help.
fn help(grid: &Grid) -> anyhow::Result<f64> {
    let mut command = grid.command(["submit", "--help"]);
    let start = Instant::now();
    ensure!(command.output()?.status.success(), "`--help` failed");
    Ok(milliseconds(start.elapsed()))
}

/// Milliseconds to the first row, and seconds to the end.
fn list(grid: &Grid) -> anyhow::Result<(f64, f64)> {
    let start = Instant::now();
    let mut child = grid
        .command(["ls", "-o", "jsonl"])
        .stderr(Stdio::inherit())
        .spawn()?;
    let mut lines = BufReader::new(child.stdout.take().context("no pipe")?).lines();
    lines.next().context("`ls` has no row")??;
    let first = milliseconds(start.elapsed());
    let rows = 1 + lines.map_while(Result::ok).count();
    ensure!(
        child.wait()?.success() && rows == JOBS,
        "`ls` has {rows} rows of {JOBS}"
    );
    Ok((first, start.elapsed().as_secs_f64()))
}

/// Seconds and peak megabytes of one submit. Each round has other rows, so that the grid has none of them yet.
fn sweep(grid: &Grid, round: usize) -> anyhow::Result<(f64, f64)> {
    let mut file = BufWriter::new(File::create(grid.file("rows.csv"))?);
    writeln!(file, "sample,fastq,seed")?;
    (0..ROWS)
        .try_for_each(|row| writeln!(file, "s{row},s3://lab/{round}/{row}.fq,{}", row % 97))?;
    file.flush()?;
    let mut command = grid.command([
        "submit",
        "--each-csv",
        "rows.csv",
        "--",
        "echo",
        "{sample}",
        "{fastq}",
        "{seed}",
    ]);
    let start = Instant::now();
    let mut peak = None;
    let mut child = command.stderr(Stdio::inherit()).spawn()?;
    while child.try_wait()?.is_none() {
        peak = process::peak_bytes(child.id().into()).ok().or(peak);
        thread::sleep(Duration::from_millis(5));
    }
    let seconds = start.elapsed().as_secs_f64();
    let id = String::from_utf8(child.wait_with_output()?.stdout)?
        .trim()
        .parse()
        .context("the sweep was refused")?;
    ensure!(
        grid.job(id)["task_count"] == ROWS,
        "the job has not a task for each row"
    );
    Ok((
        seconds,
        peak.context("the command's memory can't be read")? / 1e6,
    ))
}
