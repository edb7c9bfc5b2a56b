//! The tests of whole grids in `tests/e2e`.

use std::{env, path::PathBuf, process::Command};

use super::{StepContext, Tally, build::TestProgram, libtest, python};
use crate::{python::Environment, tools};

const DIRECTORY: &str = "tests/e2e";

/// The version of uv that builds the tests' Python environments: that of `packer/requirements.txt`.
const UV: &str = "uv==0.13.15";

/// The version of pixi in `packer/install-python.sh`.
const PIXI: &str = "--no-deps pixi=0.69.0";

/// PostgreSQL's package. Its server is not on the PATH, so a script that comes with it stands for it.
pub const POSTGRES: (&str, &str) = ("pg_ctlcluster", "postgresql");

/// A grid is nine processes. More tests at once only slow each other down on two cores, until they time out.
const MAX_CONCURRENT_TESTS: usize = 5;

/// Whether one of this module's steps runs the program.
pub fn runs(test: &TestProgram) -> bool {
    test.directory.ends_with(DIRECTORY) && ["grid", "timed", "soak"].contains(&test.name.as_str())
}

/// Runs the tests that can share the machine.
pub fn run(surroundings: &StepContext) -> anyhow::Result<Tally> {
    surroundings.build()?;
    surroundings.optional(crate::image::cached_base(
        surroundings.workspace,
        surroundings.interrupt,
    ));
    let StepContext {
        workspace,
        interrupt,
        ..
    } = surroundings;
    if surroundings
        .optional(tools::debian_root(workspace, interrupt))
        .is_some()
    {
        surroundings.optional(tools::unpack(workspace, "docker-registry", interrupt));
    }
    surroundings.tests(
        "e2e",
        &mut command(surroundings, "grid", MAX_CONCURRENT_TESTS)?,
        libtest::read,
    )
}

/// Runs the tests that measure times.
pub fn timed(surroundings: &StepContext) -> anyhow::Result<Tally> {
    surroundings.tests(
        "timed",
        &mut command(surroundings, "timed", 1)?,
        libtest::read,
    )
}

/// Runs the slow and heavy tests.
pub fn soak(surroundings: &StepContext) -> anyhow::Result<Tally> {
    container_image(surroundings)?;
    let mut soak = command(surroundings, "soak", 2)?;
    soak.env(
        "MILLGRID_TEST_TOIL_PYTHON",
        python_tool(surroundings, "toil", "toil==9.6.0")?.join("python"),
    );
    surroundings.tests("e2e", soak.envs(python::torch(surroundings)), libtest::read)
}

/// Builds the container image of the programs under test.
fn container_image(surroundings: &StepContext) -> anyhow::Result<()> {
    surroundings.build()?;
    surroundings.optional(crate::image::for_tests(
        surroundings.workspace,
        surroundings.interrupt,
    ));
    Ok(())
}

fn command(surroundings: &StepContext, program: &str, threads: usize) -> anyhow::Result<Command> {
    let mut command = surroundings
        .build()?
        .test(DIRECTORY, program)?
        .command(surroundings.filter);
    let path = env::var_os("PATH").unwrap_or_default();
    let uv = uv(surroundings)?;
    let pixi = surroundings.optional(tools::conda(
        surroundings.workspace,
        "pixi",
        PIXI,
        surroundings.interrupt,
    ));
    let path = env::split_paths(&path)
        .chain([uv])
        .chain(pixi.map(|prefix| prefix.join("bin")));
    command
        .arg(format!("--test-threads={threads}"))
        .env("PATH", env::join_paths(path)?);
    Ok(command)
}

/// Installs uv, and returns the directory with it and its Python.
pub fn uv(surroundings: &StepContext) -> anyhow::Result<PathBuf> {
    python_tool(surroundings, "uv", UV)
}

/// Installs a package from PyPI into an environment of its own, and returns the directory of its programs.
fn python_tool(
    surroundings: &StepContext,
    name: &str,
    requirement: &str,
) -> anyhow::Result<PathBuf> {
    Environment::with_requirements(
        surroundings.workspace,
        name,
        requirement,
        surroundings.interrupt,
    )?;
    Ok(surroundings.workspace.cache(name).join("bin"))
}
