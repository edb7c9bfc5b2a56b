//! The tests of whole grids in `tests/e2e`.

use std::{env, path::PathBuf, process::Command};

use super::{StepContext, Tally, libtest, python};
use crate::{
    python::{Environment, Uv},
    tools,
    workspace::TestTarget,
};

const DIRECTORY: &str = "tests/e2e";

/// The version of pixi in `packer/install-python.sh`.
const PIXI: &str = "--no-deps pixi=0.69.0";

/// PostgreSQL's package. Its server is not on the PATH, so a script that comes with it stands for it.
pub const POSTGRES: (&str, &str) = ("pg_ctlcluster", "postgresql");

/// A grid is nine processes. More tests at once only slow each other down on two cores, until they time out.
const MAX_CONCURRENT_TESTS: usize = 5;

/// Whether one of this module's steps runs the program.
pub fn runs(target: &TestTarget) -> bool {
    is_grid(target) || is_timed(target) || is_soak(target)
}

/// Whether a target has the tests that can share the machine.
pub fn is_grid(target: &TestTarget) -> bool {
    target.is(DIRECTORY, "grid")
}

/// Whether a target has the tests that measure times.
pub fn is_timed(target: &TestTarget) -> bool {
    target.is(DIRECTORY, "timed")
}

/// Whether a target has the slow and heavy tests.
pub fn is_soak(target: &TestTarget) -> bool {
    target.is(DIRECTORY, "soak")
}

/// Runs the tests that can share the machine.
pub fn run(context: &StepContext) -> anyhow::Result<Tally> {
    context.build()?;
    context.optional(crate::image::cached_base(
        context.workspace,
        context.interrupt,
    ));
    let StepContext {
        workspace,
        interrupt,
        ..
    } = context;
    if context
        .optional(tools::debian_root(workspace, interrupt))
        .is_some()
    {
        context.optional(tools::unpack(workspace, "docker-registry", interrupt));
    }
    context.tests(
        "e2e",
        &mut command(context, "grid", MAX_CONCURRENT_TESTS)?,
        libtest::read,
    )
}

/// Runs the tests that measure times.
pub fn timed(context: &StepContext) -> anyhow::Result<Tally> {
    context.tests("timed", &mut command(context, "timed", 1)?, libtest::read)
}

/// Runs the slow and heavy tests.
pub fn soak(context: &StepContext) -> anyhow::Result<Tally> {
    container_image(context)?;
    let mut soak = command(context, "soak", 2)?;
    soak.env(
        "MILLGRID_TEST_TOIL_PYTHON",
        Environment::locked(context.workspace, "toil", context.interrupt)?.python,
    );
    context.tests("e2e", soak.envs(python::torch(context)), libtest::read)
}

/// Builds the container image of the programs under test.
fn container_image(context: &StepContext) -> anyhow::Result<()> {
    context.build()?;
    context.optional(crate::image::for_tests(
        context.workspace,
        context.interrupt,
    ));
    Ok(())
}

fn command(context: &StepContext, program: &str, threads: usize) -> anyhow::Result<Command> {
    let mut command = context
        .build()?
        .test(DIRECTORY, program)?
        .command(context.filter);
    let path = env::var_os("PATH").unwrap_or_default();
    // Without PyPI, the tests that need uv skip themselves.
    let uv = context.optional(uv(context));
    let pixi = context.optional(tools::conda(
        context.workspace,
        "pixi",
        PIXI,
        context.interrupt,
    ));
    let path = env::split_paths(&path)
        .chain(uv)
        .chain(pixi.map(|prefix| prefix.join("bin")));
    command
        .arg(format!("--test-threads={threads}"))
        .env("PATH", env::join_paths(path)?);
    Ok(command)
}

/// Installs uv, and returns the directory with it and its Python.
fn uv(context: &StepContext) -> anyhow::Result<PathBuf> {
    Ok(Uv::install(context.workspace, context.interrupt)?.programs)
}
