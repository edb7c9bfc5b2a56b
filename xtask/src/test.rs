//! `cargo xtask test`: everything CI runs, with one count at the end.

mod batch;
mod build;
mod cgroup2;
pub mod compat;
mod concurrency;
mod costs;
mod deny;
mod docs;
mod e2e;
mod infrastructure;
mod kubernetes;
pub mod leftovers;
mod libtest;
mod lints;
mod listed;
mod pytest;
mod python;
mod release;
pub mod ruff;
mod schedule;
pub mod simulation;
mod soak_list;
mod step_context;
mod steps;
mod tally;
mod times;
mod ui;
mod units;
mod windows;
mod workflows;

use std::{process::ExitCode, time::Duration};

use anyhow::{bail, ensure};

use self::{
    schedule::Suite,
    step_context::StepContext,
    steps::{QUICK, SOAK, STEPS, TestStep},
    tally::Tally,
    times::StepTimes,
};
use crate::{estimate, package, process::Interrupt, workspace::Workspace};

/// What to run.
#[derive(clap::Args)]
pub struct Options {
    /// Run only the lints, unit tests and transcripts; needs no root
    #[arg(long, conflicts_with = "only")]
    quick: bool,
    /// Run this step alone; may be given several times
    #[arg(long, value_name = "STEP")]
    only: Vec<String>,
    /// Test the programs that `install` builds, with the steps that `--only` names
    #[arg(long, requires = "only")]
    pub release: bool,
    /// Run only the tests with this in their name, and no lints
    filter: Option<String>,
}

/// Runs the steps; the last line is the [`Tally`] of all.
pub fn run(
    workspace: &Workspace,
    interrupt: &Interrupt,
    options: &Options,
) -> anyhow::Result<ExitCode> {
    let (all, estimate) = if options.quick {
        (QUICK, estimate::QUICK)
    } else {
        (STEPS, estimate::TEST)
    };
    let steps = select(all, &options.only, options.filter.is_some())?;

    if options.only.is_empty() && options.filter.is_none() {
        println!("{}", estimate.describe(workspace));
    }
    schedule::run(
        workspace,
        interrupt,
        Suite::TEST,
        &steps,
        options.filter.as_deref(),
    )
}

/// `cargo xtask soak`: the tests that are too slow or heavy for CI.
pub fn soak(
    workspace: &Workspace,
    interrupt: &Interrupt,
    only: &[String],
    filter: Option<&str>,
) -> anyhow::Result<ExitCode> {
    schedule::run(
        workspace,
        interrupt,
        Suite::SOAK,
        &select(SOAK, only, filter.is_some())?,
        filter,
    )
}

/// The options of `cargo xtask day`.
#[derive(Debug, Clone, Copy)]
pub struct Day {
    /// The number of tasks in all.
    pub tasks: u32,
    /// Whether the pool must grow by its desired capacity.
    pub fallback: bool,
}

/// `cargo xtask day`: the test that is too long for every change (`tests/emulated-aws/day/`).
pub fn day(workspace: &Workspace, interrupt: &Interrupt, options: Day) -> anyhow::Result<ExitCode> {
    workspace.build(package::programs(), interrupt)?;
    let logs = workspace.cache("day");
    let context = StepContext {
        workspace,
        interrupt,
        step: "day",
        logs: &logs,
        time_limit: Suite::SOAK.time_limit,
        filter: None,
        build: None,
        times: &StepTimes::default(),
        cpu_meter: None,
    };
    infrastructure::day(&context, options)
}

/// The steps that `only` names, or all. With a filter, steps without named tests are left out.
fn select(
    steps: &'static [TestStep],
    only: &[String],
    has_filter: bool,
) -> anyhow::Result<Vec<&'static TestStep>> {
    for name in only {
        if !steps.iter().any(|step| step.name == name) {
            let names: Vec<&str> = steps.iter().map(|step| step.name).collect();
            bail!("there is no step `{name}`; there are: {}", names.join(", "));
        }
    }
    let named = steps
        .iter()
        .filter(|step| only.is_empty() || only.iter().any(|name| name == step.name));
    let selected: Vec<&TestStep> = named
        .filter(|step| !has_filter || step.takes_filter)
        .collect();
    ensure!(
        !selected.is_empty(),
        "a filter doesn't apply to {}; leave it out",
        only.join(", ")
    );
    Ok(selected)
}

/// A span of time for people, to a tenth of a second.
pub fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_selected_by_name_and_a_filter_leaves_out_the_lints() {
        let selected = |only: &[&str], has_filter| {
            let only: Vec<String> = only.iter().map(|name| (*name).to_owned()).collect();
            select(STEPS, &only, has_filter)
                .ok()
                .map(|steps| steps.iter().map(|step| step.name).collect::<Vec<_>>())
        };
        assert_eq!(
            selected(&[], false).map(|names| names.len()),
            Some(STEPS.len())
        );
        assert_eq!(
            selected(&["units", "fmt"], false),
            Some(vec!["fmt", "units"])
        );
        assert_eq!(selected(&["units", "fmt"], true), Some(vec!["units"]));
        assert_eq!(selected(&["fmt"], true), None);
        assert_eq!(selected(&["fmt", "e3e"], false), None);
    }
}
