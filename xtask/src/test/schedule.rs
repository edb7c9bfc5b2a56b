//! Runs steps in their lanes, so that those that compute use the time in which the others wait.

use std::{
    fs,
    process::ExitCode,
    sync::Mutex,
    thread,
    time::{Duration, Instant},
};

use anyhow::Context;

use super::{
    StepContext, Tally,
    build::Build,
    costs::{self, Cost},
    seconds,
    steps::{Lane, TestStep},
    times::StepTimes,
};
use crate::{cpu_time, process::Interrupt, python::NoPyPi, tools, workspace::Workspace};

/// The name under which the build is reported, like a step.
const BUILD: &str = "build";

/// The nice value of the background lane.
const LOWEST_PRIORITY: i32 = 19;

/// The most tests whose times a step prints.
const MAX_PRINTED_TIMES: usize = 10;
/// Quicker tests are not worth printing.
const SLOW_TEST: Duration = Duration::from_secs(1);

/// A step that has run.
#[derive(Clone, Copy)]
struct StepResult {
    name: &'static str,
    tally: Tally,
    cost: Cost,
}

type StepResults = Vec<StepResult>;

/// What differs between the runs of `test` and `soak`, apart from their steps.
#[derive(Debug, Clone, Copy)]
pub struct Suite {
    /// The directory of the logs.
    pub name: &'static str,
    /// The time after which a step's command counts as hung.
    pub time_limit: Duration,
}

impl Suite {
    /// The limit is far above the longest command of any step.
    pub const TEST: Self = Self {
        name: "test",
        time_limit: Duration::from_secs(70 * 60),
    };
    /// On two slow cores, the tests of `infrastructure` take hours.
    pub const SOAK: Self = Self {
        name: "soak",
        time_limit: Duration::from_secs(4 * 60 * 60),
    };
}

/// Builds if a step needs it, runs the steps and prints their sum.
pub fn run(
    workspace: &Workspace,
    interrupt: &Interrupt,
    suite: Suite,
    steps: &[&TestStep],
    filter: Option<&str>,
) -> anyhow::Result<ExitCode> {
    let start = Instant::now();
    let logs = workspace.cache("logs").join(suite.name);
    fs::create_dir_all(&logs).with_context(|| format!("can't create {}", logs.display()))?;
    let packages: Vec<_> = steps
        .iter()
        .flat_map(|step| step.packages)
        .copied()
        .collect();
    announce_downloads(workspace, &packages);

    let context = StepContext {
        workspace,
        interrupt,
        step: BUILD,
        logs: &logs,
        time_limit: suite.time_limit,
        filter,
        build: None,
        times: &StepTimes::default(),
        cpu_meter: None,
    };
    let results = build_and_run(&context, steps, &packages);
    interrupt.check()?;

    let whole = Cost {
        start,
        wall: start.elapsed(),
        cpu: cpu_time::of_ended_children().unwrap_or_default(),
    };
    let step_costs = results.iter().map(|result| (result.name, result.cost));
    print!("{}", costs::table(step_costs.collect(), whole));
    println!("The logs and Cargo's timings are in {}.", logs.display());
    Ok(summarize(&results, filter))
}

/// Checks the sources and installs the packages beside the build, then runs the steps that need the build.
fn build_and_run(
    context: &StepContext,
    steps: &[&TestStep],
    packages: &[(&str, &str)],
) -> StepResults {
    let sources = || {
        let results = run_lane(context, steps, Lane::Sources);
        let installation = StepContext {
            step: "tools",
            ..*context
        };
        installation.optional(tools::apt(packages, context.interrupt));
        results
    };
    let needs_build = steps.iter().any(|step| step.lane != Lane::Sources);
    let compile = || costs::measure(context, |context| Build::run(context, steps));
    let (build, mut results) = both(|| needs_build.then(compile), sources);
    let Some((build, cost)) = build else {
        return results;
    };

    let tally = match build {
        // The programs of an earlier build may still be there, and their tests would prove nothing.
        Err(error) => {
            context.say(format!(
                "error: {error:#}; the steps that need the programs don't run"
            ));
            Tally::FAILED
        }
        Ok(build) => {
            let build = Some(&build);
            results.extend(run_after_build(&StepContext { build, ..*context }, steps));
            Tally::EMPTY
        }
    };
    results.push(StepResult {
        name: BUILD,
        tally,
        cost,
    });
    results
}

fn run_after_build(context: &StepContext, steps: &[&TestStep]) -> StepResults {
    let background = || {
        // On Linux this affects only the calling thread and its children. The steps work without it too.
        let _ = rustix::process::setpriority_process(None, LOWEST_PRIORITY);
        run_lane(context, steps, Lane::Background)
    };
    let foregrounds = || {
        both(
            || run_lane(context, steps, Lane::Foreground),
            || run_lane(context, steps, Lane::SecondForeground),
        )
    };

    let ((first, second), background) = both(foregrounds, background);
    let alone = run_lane(context, steps, Lane::Alone);
    [first, second, background, alone].concat()
}

fn run_lane(context: &StepContext, steps: &[&TestStep], lane: Lane) -> StepResults {
    let mut results = Vec::new();
    for step in steps.iter().filter(|step| step.lane == lane) {
        if context.interrupt.check().is_err() {
            break;
        }

        let step_context = StepContext {
            step: step.name,
            times: &StepTimes::default(),
            ..*context
        };
        let (tally, cost) = costs::measure(&step_context, |context| run_step(step, context));
        results.push(StepResult {
            name: step.name,
            tally,
            cost,
        });
    }
    results
}

/// Prints the last lines of a run, which succeeds if something passed and nothing failed.
fn summarize(results: &[StepResult], filter: Option<&str>) -> ExitCode {
    let failed: Vec<&str> = results
        .iter()
        .filter(|result| result.tally.failed > 0)
        .map(|result| result.name)
        .collect();
    let total: Tally = results.iter().map(|result| result.tally).sum();

    if !failed.is_empty() {
        println!("failed steps: {}", failed.join(", "));
    } else if let (Tally::EMPTY, Some(filter)) = (total, filter) {
        println!("no test of these steps has `{filter}` in its name");
    } else if total.passed == 0 {
        println!("none of these checks can run here");
    }
    println!("{total}");

    if total.failed == 0 && total.passed > 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Says what the steps are going to install, before they do.
fn announce_downloads(workspace: &Workspace, packages: &[(&str, &str)]) {
    println!(
        "The steps download the tools that they lack from PyPI, npm, conda-forge and Debian into {}.",
        workspace.cache("").display()
    );

    let missing = tools::missing_packages(packages).join(" ");
    if missing.is_empty() {
        return;
    }
    if tools::can_install_packages() {
        println!("These system packages will be installed with apt-get: {missing}");
    } else {
        println!("Tests that need these system packages will be skipped: {missing}");
    }
}

fn run_step(step: &TestStep, context: &StepContext) -> Tally {
    context.say("started");
    let start = Instant::now();
    let tally = match (step.run)(context) {
        Ok(Tally::EMPTY) if context.filter.is_none() => {
            context.say("error: the step checked nothing");
            Tally::FAILED
        }
        Ok(tally) => tally,
        Err(error) if error.is::<NoPyPi>() => context.skip(error),
        Err(error) => {
            context.say(format!("error: {error:#}"));
            Tally::FAILED
        }
    };
    report_times(context);
    context.say(format!("{tally} in {}", seconds(start.elapsed())));
    tally
}

/// Writes the times of all tests beside the step's logs, and prints the slowest.
fn report_times(context: &StepContext) {
    let all = context.times.lines(Duration::ZERO);
    let file = context.logs.join(format!("{}.times", context.step));
    if let Err(error) = fs::write(&file, all.concat()) {
        context.say(format!("can't write {}: {error}", file.display()));
    }

    let mut slowest = context.times.lines(SLOW_TEST);
    slowest.truncate(MAX_PRINTED_TIMES);
    if all.len() > 1 && !slowest.is_empty() {
        context.say(format!(
            "the slowest tests ({} has all):\n{}",
            file.display(),
            slowest.concat()
        ));
    }
}

/// Runs `first` on this thread and `second` on a new one.
pub fn both<A, B: Send>(first: impl FnOnce() -> A, second: impl FnOnce() -> B + Send) -> (A, B) {
    thread::scope(|scope| {
        let second = scope.spawn(second);
        (first(), second.join().expect("steps don't panic"))
    })
}

/// Checks all items, `threads` at a time.
pub fn side_by_side<T>(
    threads: usize,
    items: impl Iterator<Item = T> + Send,
    check: impl Fn(T) -> anyhow::Result<Tally> + Sync,
) -> anyhow::Result<Tally> {
    let items = Mutex::new(items);
    let next = || items.lock().expect("steps don't panic").next();
    let work = || {
        std::iter::from_fn(next)
            .map(&check)
            .sum::<anyhow::Result<Tally>>()
    };

    thread::scope(|scope| {
        let running = Vec::from_iter((0..threads).map(|_| scope.spawn(work)));
        running
            .into_iter()
            .map(|thread| thread.join().expect("steps don't panic"))
            .sum()
    })
}
