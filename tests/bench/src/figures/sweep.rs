//! `sweep_...`: the share of the slots' time in which a task runs, in a sweep with a shipped project, an input and an
//! output for each task, and a distant S3.

use std::{
    fs,
    num::NonZeroU64,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use e2e::{CommandLine, Distance, Grid, Options, S3Relay};

use super::{Measurement, shrunk};
use crate::figure::{Bar, Figure};

const SMALL_INPUTS: Bar = Bar::at_least("sweep_small_inputs", "share", 0.98, 0.99);
const CHECKPOINTS: Bar = Bar::at_least("sweep_checkpoints", "share", 0.98, 0.99);
const SLOW_INPUTS: Bar = Bar::at_least("sweep_slow_inputs", "share", 0.95, 0.98);
const SHORT_TASKS: Bar = Bar::at_least("sweep_short_tasks", "share", 0.4, 0.8);

/// The sweeps.
pub const MEASUREMENTS: [Measurement; 4] = [
    Measurement {
        bars: &[SMALL_INPUTS],
        measure: || measure(SMALL_INPUTS, &Sweep::SMALL),
    },
    Measurement {
        bars: &[CHECKPOINTS],
        measure: || measure(CHECKPOINTS, &Sweep::WITH_CHECKPOINT),
    },
    Measurement {
        bars: &[SLOW_INPUTS],
        measure: || measure(SLOW_INPUTS, &Sweep::SLOW),
    },
    Measurement {
        bars: &[SHORT_TASKS],
        measure: || measure(SHORT_TASKS, &Sweep::SHORT),
    },
];

const TASKS: u64 = 200;
const WORKERS: u32 = 2;
const SLOTS_PER_WORKER: u32 = 2;
const SLOTS: u32 = WORKERS * SLOTS_PER_WORKER;
const ROUND_TRIP: Duration = Duration::from_millis(30);
const SMALL_INPUT_BYTES: usize = 64 << 10;
/// Less than one part of a download, so that an input has one connection.
const SLOW_INPUT_BYTES: usize = 2 << 20;

const PROJECT_DIRECTORIES: usize = 40;
const FILES_PER_DIRECTORY: usize = 25;
const FILE_BYTES: usize = 10_000;

/// Sleeps, so that the tasks don't compete with the grid for cores. Its output has its start and its end.
const TASK: &str = r#"set -e
start=$EPOCHREALTIME
test -s input
sleep "$1"
echo "$start $EPOCHREALTIME" > stamps
"#;

/// The ways in which sweeps differ.
struct Sweep {
    input_bytes: usize,
    /// The rate of one connection to S3.
    bytes_per_second: Option<NonZeroU64>,
    task_seconds: &'static str,
    options: &'static [&'static str],
}

impl Sweep {
    const SMALL: Self = Self {
        input_bytes: SMALL_INPUT_BYTES,
        bytes_per_second: None,
        task_seconds: "1",
        options: &[],
    };
    const WITH_CHECKPOINT: Self = Self {
        options: &["--checkpoint", "state"],
        ..Self::SMALL
    };
    const SLOW: Self = Self {
        input_bytes: SLOW_INPUT_BYTES,
        bytes_per_second: NonZeroU64::new(SLOW_INPUT_BYTES as u64),
        ..Self::SMALL
    };
    const SHORT: Self = Self {
        task_seconds: "0.05",
        ..Self::SMALL
    };
}

/// The start and the end of a task, in seconds since the epoch.
#[derive(Clone, Copy)]
struct Run {
    start: f64,
    end: f64,
}

fn measure(bar: Bar, sweep: &Sweep) -> anyhow::Result<Vec<Figure>> {
    let tasks = shrunk(TASKS).max(u64::from(2 * SLOTS));
    let grid = Grid::start(Options {
        workers: WORKERS,
        cpus: SLOTS_PER_WORKER,
        ..Options::default()
    });
    let relay = S3Relay::start(&grid);
    for number in 1..=WORKERS {
        grid.point_worker_at(&format!("worker-{number}"), &relay.url());
    }

    write_project(&grid.file("project"))?;
    let input = vec![b'x'; sweep.input_bytes];
    for index in 1..=tasks {
        grid.put(&format!("in/{index}"), &input);
    }

    // The workers download the project before the rate is limited.
    succeed(submit(&grid, SLOTS.into()).args(["--", "sleep", "0.5"]))?;
    relay.set_distance(Distance {
        round_trip: ROUND_TRIP,
        bytes_per_second: sweep.bytes_per_second,
    });

    let submitted = Instant::now();
    let mut command = submit(&grid, tasks);
    command.args(["--in", "s3://dev/in/{index}:input"]);
    command.args(["--out", "stamps=s3://dev/out/{index}/"]);
    command.args(sweep.options);
    succeed(command.args(["--", "bash", "task.sh", sweep.task_seconds]))?;
    let seconds = submitted.elapsed().as_secs_f64();
    eprintln!("  {tasks} tasks on {SLOTS} slots took {seconds:.2} s");

    let runs: Vec<Run> = (1..=tasks)
        .map(|index| read_run(&grid, index))
        .collect::<anyhow::Result<_>>()?;
    Ok(vec![bar.measured(&[busy_share(&runs, SLOTS)])])
}

fn write_project(root: &Path) -> anyhow::Result<()> {
    for directory in 0..PROJECT_DIRECTORIES {
        let package = root.join(format!("src/package_{directory}"));
        fs::create_dir_all(&package)?;

        for file in 0..FILES_PER_DIRECTORY {
            let line = format!("value = {directory} + {file}\n");
            let content = line.repeat(FILE_BYTES / line.len());
            fs::write(package.join(format!("module_{file}.py")), content)?;
        }
    }
    Ok(fs::write(root.join("task.sh"), TASK)?)
}

/// The start of a command that runs an array with the project, and waits for it.
fn submit(grid: &Grid, tasks: u64) -> Command {
    let array = format!("1-{tasks}");
    grid.command(["submit", "--wait", "--ship", "project", "--array", &array])
}

fn succeed(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output()?;
    let complaint = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "a sweep failed: {complaint}");
    Ok(())
}

fn read_run(grid: &Grid, index: u64) -> anyhow::Result<Run> {
    let stamps = grid
        .get(&format!("out/{index}/stamps"))
        .with_context(|| format!("task {index} has no output"))?;

    // bash writes the decimal separator of the locale.
    let stamps = stamps.trim().replace(',', ".");
    let (start, end) = stamps.split_once(' ').context("the tasks need bash 5")?;
    Ok(Run {
        start: start.parse()?,
        end: end.parse()?,
    })
}

/// The share of the slots' time in which a task ran, from the first start to the last. After that, no task is left for a
/// free slot.
fn busy_share(runs: &[Run], slots: u32) -> f64 {
    let starts = || runs.iter().map(|run| run.start);
    let first_start = starts().fold(f64::INFINITY, f64::min);
    let last_start = starts().fold(f64::NEG_INFINITY, f64::max);

    let busy_seconds: f64 = runs
        .iter()
        .map(|run| run.end.min(last_start) - run.start)
        .sum();
    busy_seconds / (f64::from(slots) * (last_start - first_start))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn share(starts: &[f64], slots: u32) -> f64 {
        let one_second = |&start: &f64| Run {
            start,
            end: start + 1.0,
        };
        busy_share(&Vec::from_iter(starts.iter().map(one_second)), slots)
    }

    #[test]
    fn a_slot_counts_as_idle_only_while_a_task_waits() {
        assert_eq!(share(&[0.0, 0.0, 1.0, 1.0, 2.0], 2), 1.0);
        assert_eq!(share(&[0.0, 1.25, 2.5], 1), 0.8);
        assert_eq!(share(&[0.0, 1.0, 2.0], 2), 0.5);
    }
}
