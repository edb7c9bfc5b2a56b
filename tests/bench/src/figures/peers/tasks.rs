//! Tiny tasks, two at a time: Millgrid, the bare loop, GNU parallel, Slurm and HyperQueue.

use std::{path::Path, process::Command, time::Instant};

use e2e::Grid;

use super::{RatesByMode, output, print_version, schedulers};
use crate::{
    figure::{Bar, Figure},
    figures::{
        shrunk,
        spawn::{self, TASKS},
    },
};

const LOOP: Bar = Bar::at_least("peers_tasks_loop", "tasks/s", 0.8, 1.0);
const PARALLEL: Bar = Bar::at_least("peers_tasks_parallel", "tasks/s", 1.0, 3.0);
const SLURM: Bar = Bar::at_least("peers_tasks_slurm", "tasks/s", 1.0, 10.0);
const HQ: Bar = Bar::at_least("peers_tasks_hq", "tasks/s", 1.0, 1.5).optional();

pub const BARS: [Bar; 4] = [LOOP, PARALLEL, SLURM, HQ];

const ROUNDS: u64 = 5;
/// The slower peers get fewer tasks, so that each turn takes seconds.
const PARALLEL_TASKS: u32 = 2_000;
const SLURM_TASKS: u32 = 200;

pub fn measure() -> anyhow::Result<Vec<Figure>> {
    print_version("parallel", "--version")?;
    print_version("slurmd", "-V")?;
    let has_hq = print_version("hq", "--version")
        .inspect_err(|_| eprintln!("  `hq` is not on the PATH, and is left out"))
        .is_ok();
    let folder = tempfile::tempdir()?;
    let program = spawn::compile_loop(folder.path())?;
    let mut ours = Vec::new();
    let mut loops = Vec::new();
    let mut hq = RatesByMode::default();
    let mut parallel = RatesByMode::default();
    let mut slurm = RatesByMode::default();
    for _ in 0..shrunk(ROUNDS) {
        loops.push(spawn::bare(&program)?);
        ours.push(spawn::rate(&Grid::start(spawn::options())));
        if has_hq {
            for (way, workers, cpus) in HQ_WAYS {
                let server = schedulers::HyperQueue::start(workers, cpus)?;
                hq.add(way, rate(TASKS, &mut server.array(TASKS))?);
            }
        }
        for (way, options) in PARALLEL_WAYS {
            parallel.add(
                way,
                rate(PARALLEL_TASKS, &mut gnu_parallel(folder.path(), options))?,
            );
        }
        let cluster = schedulers::Slurm::start()?;
        slurm.add(
            "job array",
            rate(SLURM_TASKS, &mut cluster.array(SLURM_TASKS))?,
        );
        slurm.add(
            "steps in one allocation",
            rate(SLURM_TASKS, &mut cluster.steps(SLURM_TASKS))?,
        );
    }
    let mut figures = vec![
        LOOP.beside(&ours, &loops),
        PARALLEL.beside(&ours, &parallel.fastest("GNU parallel")),
        SLURM.beside(&ours, &slurm.fastest("Slurm")),
    ];
    figures.extend(has_hq.then(|| HQ.beside(&ours, &hq.fastest("HyperQueue"))));
    Ok(figures)
}

/// Each way has a number of workers, and the CPUs of each.
const HQ_WAYS: [(&str, u32, u32); 2] = [("one worker", 1, 2), ("two workers", 2, 1)];

/// The second way is from "Speeding up fast jobs" in GNU parallel's examples. Its other ways there don't track each task.
const PARALLEL_WAYS: [(&str, &str); 2] = [
    ("one process", "-j2"),
    (
        "nested",
        "-j2 -q -I,, --pipe -N $(($1 / 2)) parallel --ungroup -j1",
    ),
];

fn gnu_parallel(home: &Path, options: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args([
        "-c",
        &format!("seq $1 | parallel --ungroup {options} /bin/true"),
        "sh",
        &PARALLEL_TASKS.to_string(),
    ]);
    shell
        .env("PARALLEL_SHELL", "/bin/sh")
        .env("PARALLEL_HOME", home);
    shell
}

/// The tasks a second of a command that ends when its tasks have succeeded.
fn rate(tasks: u32, command: &mut Command) -> anyhow::Result<f64> {
    let start = Instant::now();
    output(command)?;
    Ok(f64::from(tasks) / start.elapsed().as_secs_f64())
}
