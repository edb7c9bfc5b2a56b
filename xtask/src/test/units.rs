//! The tests of single crates.

use std::env;

use super::{
    StepContext, Tally, build::TestProgram, e2e, libtest, schedule::side_by_side, soak_list::Part,
};
use crate::workspace::{TargetKind, TestTarget};

/// The crates whose integration tests start processes or servers.
const WITH_PROCESSES: [&str; 8] = [
    "cli/dev-s3",
    "coordinator/program",
    "lib/client",
    "machine",
    "tests/first-jobs",
    "tests/proof",
    "worker/keeper",
    "worker/program",
];

/// The test programs that try thousands of random cases: the scheduler against its model, groups of replicas, the pools'
/// forecasts and the fuzzers' targets.
const RANDOM: [&str; 4] = ["model", "group", "forecasts", "smoke"];

/// Each program runs as many tests at once as there are cores. The second uses the time in which those wait.
const CONCURRENT_PROGRAMS: usize = 2;

/// This test needs the virtual machine of the step `cgroup2`, which runs it.
const SYSTEMD_TEST: &str = "systemd::systemd_restarts_and_upgrades_the_worker_while_a_task_runs";

/// Runs the unit tests and the transcripts.
pub fn run(context: &StepContext) -> anyhow::Result<Tally> {
    run_programs(context, is_unit)
}

/// Runs the tests that start one real program or server.
pub fn integration(context: &StepContext) -> anyhow::Result<Tally> {
    run_programs(context, starts_processes)
}

/// Runs the long searches through random cases.
pub fn random(context: &StepContext) -> anyhow::Result<Tally> {
    run_programs(context, is_random)
}

/// Whether the step `units` runs a target. It runs all that no other step does.
pub fn is_unit(target: &TestTarget) -> bool {
    !starts_processes(target) && !is_random(target) && !e2e::runs(target)
}

/// Whether the step `random` runs a target.
pub fn is_random(target: &TestTarget) -> bool {
    RANDOM.contains(&target.name.as_str())
}

/// Whether the step `integration` runs a target.
pub fn starts_processes(target: &TestTarget) -> bool {
    let is_in = |directory| target.directory.ends_with(directory);
    target.kind == TargetKind::Integration && WITH_PROCESSES.into_iter().any(is_in)
}

fn run_programs(
    context: &StepContext,
    is_chosen: fn(&TestTarget) -> bool,
) -> anyhow::Result<Tally> {
    let programs = context.build()?.tests.iter();
    let chosen = programs.filter(|program| is_chosen(&program.target));
    side_by_side(CONCURRENT_PROGRAMS, chosen, |program| {
        run_program(context, program, Part::Unlisted)
    })
}

/// Runs one part of a program's tests.
pub fn run_program(
    context: &StepContext,
    program: &TestProgram,
    part: Part,
) -> anyhow::Result<Tally> {
    let mut command = program.command(None);
    command.args(["--skip", SYSTEMD_TEST]);
    // One change, one verdict: random tests start from one seed unless the caller names another.
    command.env(
        "PROPTEST_RNG_SEED",
        env::var_os("PROPTEST_RNG_SEED").unwrap_or_else(|| "20261122".into()),
    );

    // A library or a program needn't have tests of its own, and a filter allows an empty run.
    let filter = context
        .filter
        .or((program.target.kind != TargetKind::Integration).then_some(""));
    let context = StepContext { filter, ..*context };

    let log = program
        .path
        .file_name()
        .unwrap_or_default()
        .to_string_lossy();
    libtest::run(&context, &log, program, part, &mut command)
}
