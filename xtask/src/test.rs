//! `cargo xtask test`: everything CI runs, with one count at the end.

mod cgroup2;
pub mod compat;
mod deny;
mod images;
mod infrastructure;
pub mod leftovers;
mod libtest;
mod python;
mod release;
pub mod ruff;
pub mod simulation;
pub mod steps;
mod ui;

use std::{
    env, fmt, fs,
    path::PathBuf,
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};

pub use self::python::count as count_pytest;
use self::steps::{STEPS, Step, Surroundings};
use crate::{package, process::Interrupt, workspace::Workspace};

/// The steps that start the built programs.
const NEED_PROGRAMS: &[&str] =
    &["compat", "docs", "units", "cgroup2", "e2e", "ui", "python", "infrastructure", "simulation", "release"];

/// What to run.
#[derive(clap::Args)]
pub struct Options {
    /// Run this step alone; may be given several times
    #[arg(long, value_name = "STEP")]
    only: Vec<String>,
    /// Only tests with this in their name (steps `units`, `e2e`, `ui`, `python` and `infrastructure`)
    filter: Option<String>,
}

/// The counts of a step's results.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Tests and checks that held.
    pub passed: u64,
    /// Tests and checks that failed.
    pub failed: u64,
    /// Tests and checks that this machine can't run.
    pub skipped: u64,
}

impl Tally {
    /// One check that held.
    pub const PASSED: Self = Self { passed: 1, failed: 0, skipped: 0 };
    /// One check that failed.
    pub const FAILED: Self = Self { passed: 0, failed: 1, skipped: 0 };

    /// One check that can't run; prints the reason.
    pub fn skip(reason: impl fmt::Display) -> Self {
        println!("   skipped: {reason}");
        Self { passed: 0, failed: 0, skipped: 1 }
    }

    /// Like [`Self::skip`], but an error in CI, which must run the check.
    pub fn skip_outside_ci(reason: anyhow::Error) -> anyhow::Result<Self> {
        if env::var_os("CI").is_some() { Err(reason) } else { Ok(Self::skip(format!("{reason:#}"))) }
    }

    /// Adds the counts of `more`.
    pub fn add(&mut self, more: &Self) {
        self.passed += more.passed;
        self.failed += more.failed;
        self.skipped += more.skipped;
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} passed, {} failed", self.passed, self.failed)?;
        if self.skipped > 0 {
            write!(f, ", {} skipped", self.skipped)?;
        }
        Ok(())
    }
}

/// Runs the steps; the last line is the [`Tally`] of all.
pub fn run(workspace: &Workspace, interrupt: &Interrupt, options: &Options) -> anyhow::Result<ExitCode> {
    let names: Vec<&str> = STEPS.iter().map(|step| step.name).collect();
    if let Some(name) = options.only.iter().find(|name| !names.contains(&name.as_str())) {
        bail!("there is no step `{name}`; there are: {}", names.join(", "));
    }
    let chosen = |name: &str| options.only.is_empty() || options.only.iter().any(|only| only == name);
    if !chosen("build") && NEED_PROGRAMS.iter().copied().any(chosen) {
        workspace.build(package::programs().chain(["simulation"]), interrupt)?;
    }
    let logs = logs(workspace)?;
    let surroundings = Surroundings { workspace, interrupt, logs: &logs, filter: options.filter.as_deref() };
    in_turn(&surroundings, STEPS.iter().filter(|step| chosen(step.name)))
}

/// `cargo xtask soak`: the end-to-end tests that are too slow or heavy for CI (`tests/e2e/tests/soak/`).
pub fn soak(workspace: &Workspace, interrupt: &Interrupt, filter: Option<&str>) -> anyhow::Result<ExitCode> {
    workspace.build(package::programs().chain(["simulation"]), interrupt)?;
    in_turn(&Surroundings { workspace, interrupt, logs: &logs(workspace)?, filter }, steps::SOAK.iter())
}

/// `cargo xtask day`: the test that is too long for every change (`tests/emulated-aws/day/`).
pub fn day(workspace: &Workspace, interrupt: &Interrupt, tasks: u32) -> anyhow::Result<ExitCode> {
    workspace.build(package::programs(), interrupt)?;
    infrastructure::day(&Surroundings { workspace, interrupt, logs: &logs(workspace)?, filter: None }, tasks)
}

fn in_turn<'s>(surroundings: &Surroundings, steps: impl Iterator<Item = &'s Step>) -> anyhow::Result<ExitCode> {
    let (start, mut total) = (Instant::now(), Tally::default());
    for Step { name, about, run } in steps {
        println!("== {name:<10} {about}");
        let begun = Instant::now();
        // A step that can't even run is a failure like any other: the rest still tells something.
        let tally = run(surroundings).unwrap_or_else(|error| {
            println!("   error: {error:#}");
            Tally::FAILED
        });
        surroundings.interrupt.check()?;
        total.add(&tally);
        println!("   {name:<10} {tally} in {}", seconds(begun.elapsed()));
    }
    println!("all steps in {}", seconds(start.elapsed()));
    println!("{total}");
    Ok(if total.failed == 0 && total.passed > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_counts_skipped_checks_only_if_there_are_any() {
        let mut tally = Tally::PASSED;
        assert_eq!(tally.to_string(), "1 passed, 0 failed");
        tally.add(&Tally::skip("no tool"));
        assert_eq!(tally.to_string(), "1 passed, 0 failed, 1 skipped");
    }
}
