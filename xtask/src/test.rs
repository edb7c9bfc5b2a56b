//! `cargo xtask test`: everything CI runs, with one count at the end.

mod cgroup2;
mod deny;
mod images;
mod infrastructure;
pub mod leftovers;
mod python;
mod release;
mod steps;

use std::{
    fs,
    path::PathBuf,
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};

use self::steps::{STEPS, Step, Surroundings};
use crate::{package, process::Interrupt, workspace::Workspace};

/// The steps that start the built programs.
const NEED_PROGRAMS: [&str; 7] = ["units", "cgroup2", "e2e", "python", "infrastructure", "simulation", "release"];

/// What to run.
#[derive(clap::Args)]
pub struct Options {
    /// Run this step alone; may be given several times
    #[arg(long, value_name = "STEP")]
    only: Vec<String>,
    /// Only tests with this in their name (steps `units`, `e2e`, `python` and `infrastructure`)
    filter: Option<String>,
}

/// The counts of a step's results.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Tests and checks that held.
    pub passed: u64,
    /// Tests and checks that failed.
    pub failed: u64,
}

impl Tally {
    fn add(&mut self, more: &Self) {
        self.passed += more.passed;
        self.failed += more.failed;
    }
}

/// Runs the steps; the last line is `N passed, N failed`.
pub fn run(workspace: &Workspace, interrupt: &Interrupt, options: &Options) -> anyhow::Result<ExitCode> {
    let names: Vec<&str> = STEPS.iter().map(|step| step.name).collect();
    if let Some(name) = options.only.iter().find(|name| !names.contains(&name.as_str())) {
        bail!("there is no step `{name}`; there are: {}", names.join(", "));
    }
    let chosen = |name: &str| options.only.is_empty() || options.only.iter().any(|only| only == name);
    if !chosen("build") && NEED_PROGRAMS.into_iter().any(chosen) {
        workspace.build(package::programs().chain(["simulation"]), interrupt)?;
    }
    let logs = logs(workspace)?;
    let surroundings = Surroundings { workspace, interrupt, logs: &logs, filter: options.filter.as_deref() };
    let start = Instant::now();
    let total = in_turn(&surroundings, STEPS.iter().filter(|step| chosen(step.name)))?;
    println!("all steps in {}", seconds(start.elapsed()));
    println!("{} passed, {} failed", total.passed, total.failed);
    Ok(if total.failed == 0 && total.passed > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// `cargo xtask day`: the test that is too long for every change (`tests/emulated-aws/day/`).
pub fn day(workspace: &Workspace, interrupt: &Interrupt, tasks: u32) -> anyhow::Result<ExitCode> {
    workspace.build(package::programs(), interrupt)?;
    infrastructure::day(&Surroundings { workspace, interrupt, logs: &logs(workspace)?, filter: None }, tasks)
}

fn in_turn<'s>(surroundings: &Surroundings, steps: impl Iterator<Item = &'s Step>) -> anyhow::Result<Tally> {
    let mut total = Tally::default();
    for Step { name, about, run } in steps {
        println!("== {name:<10} {about}");
        let begun = Instant::now();
        // A step that can't even run is a failure like any other: the rest still tells something.
        let tally = run(surroundings).unwrap_or_else(|error| {
            println!("   error: {error:#}");
            Tally { passed: 0, failed: 1 }
        });
        surroundings.interrupt.check()?;
        total.add(&tally);
        println!("   {name:<10} {} passed, {} failed in {}", tally.passed, tally.failed, seconds(begun.elapsed()));
    }
    Ok(total)
}

/// The folder for what the steps print.
fn logs(workspace: &Workspace) -> anyhow::Result<PathBuf> {
    let logs = workspace.target.join("xtask");
    fs::create_dir_all(&logs).with_context(|| format!("can't make {}", logs.display()))?;
    Ok(logs)
}

/// A span of time for people, to a tenth of a second.
pub fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}
