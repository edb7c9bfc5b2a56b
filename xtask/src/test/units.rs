//! The tests of single crates.

use std::env;

use super::{StepContext, Tally, build::TestProgram, e2e, libtest, schedule::two_at_a_time};

/// The crates whose integration tests start processes or servers.
const WITH_PROCESSES: [&str; 7] = [
    "cli/dev-s3",
    "coordinator/server",
    "lib/client",
    "machine",
    "tests/proof",
    "worker/agent",
    "worker/keeper",
];

/// The test programs that try thousands of random cases: the scheduler against its model, groups of replicas, the pools'
/// forecasts and the fuzzers' targets.
const RANDOM: [&str; 4] = ["model", "group", "forecasts", "smoke"];

/// Runs the unit tests and the transcripts: all programs that no other step runs.
pub fn run(context: &StepContext) -> anyhow::Result<Tally> {
    run_programs(context, |test| {
        !starts_processes(test) && !is_random(test) && !e2e::runs(test)
    })
}

/// Runs the tests that start one real program or server.
pub fn integration(context: &StepContext) -> anyhow::Result<Tally> {
    run_programs(context, starts_processes)
}

/// Runs the long searches through random cases.
pub fn random(context: &StepContext) -> anyhow::Result<Tally> {
    run_programs(context, is_random)
}

fn is_random(test: &TestProgram) -> bool {
    RANDOM.contains(&test.name.as_str())
}

fn starts_processes(test: &TestProgram) -> bool {
    test.is_integration
        && WITH_PROCESSES
            .iter()
            .any(|directory| test.directory.ends_with(directory))
}

fn run_programs(
    context: &StepContext,
    is_chosen: fn(&TestProgram) -> bool,
) -> anyhow::Result<Tally> {
    two_at_a_time(
        context.build()?.tests.iter().filter(|test| is_chosen(test)),
        |test| {
            let mut command = test.command(context.filter);
            // This test needs the virtual machine of the step `cgroup2`, which runs it.
            command.args(["--skip", "systemd_restarts_and_upgrades_the_worker"]);
            // One change, one verdict: random tests start from one seed unless the caller names another.
            command.env(
                "PROPTEST_RNG_SEED",
                env::var_os("PROPTEST_RNG_SEED").unwrap_or_else(|| "20261122".into()),
            );
            // A library or a program needn't have tests of its own, and a filter allows an empty run.
            let filter = context.filter.or((!test.is_integration).then_some(""));
            StepContext { filter, ..*context }.tests(
                &test.path.file_name().unwrap_or_default().to_string_lossy(),
                &mut command,
                libtest::read,
            )
        },
    )
}
