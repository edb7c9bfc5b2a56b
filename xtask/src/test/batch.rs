//! The AWS Batch API with real clients and workflow engines, in `tests/batch`.

use std::{fs, path::PathBuf, process::Command};

use super::{StepContext, Tally, e2e, pytest};
use crate::{
    python::{self, Environment},
    tools,
};

const SOURCES: &str = "tests/batch";

/// Each engine has an environment of its own, because some are copied into images.
const ENGINES: [&str; 4] = ["airflow", "metaflow", "miniwdl", "snakemake"];

/// Makes an environment with the uv and the Python in `$1`, and the requirements in `$2`.
const INSTALL: &str = r#""$1/uv" venv --quiet --python "$1/python" .
"$1/uv" pip install --quiet --system-certs --python bin/python --requirement "$2""#;

/// Runs the tests for CI.
pub fn run(context: &StepContext) -> anyhow::Result<Tally> {
    pytest::run(context, &mut command(context)?, &["-q"])
}

/// Installs the engines, and runs the tests that are marked `soak`.
pub fn soak(context: &StepContext) -> anyhow::Result<Tally> {
    for engine in ENGINES {
        install(context, engine)?;
    }
    Environment::with_package(context.workspace, "batch-millgrid", &[], context.interrupt)?;
    pytest::run(context, &mut command(context)?, &["-q", "-m", "soak"])
}

fn command(context: &StepContext) -> anyhow::Result<Command> {
    let environment = install(context, "clients")?;
    let mut python = Command::new(environment.join("bin/python"));
    python.current_dir(context.workspace.root.join(SOURCES));
    python
        .env("PYTHONPYCACHEPREFIX", environment.join("bytecode"))
        .env_remove("PYTHONDONTWRITEBYTECODE");
    Ok(python)
}

/// Installs `requirements/NAME.txt`, and returns the directory of its environment.
fn install(context: &StepContext, name: &str) -> anyhow::Result<PathBuf> {
    let StepContext {
        workspace,
        interrupt,
        ..
    } = context;
    let requirements = workspace
        .root
        .join(format!("{SOURCES}/requirements/{name}.txt"));
    python::cached(
        workspace.cache(&format!("batch-{name}")),
        &fs::read_to_string(&requirements)?,
        |directory| {
            tools::script(
                directory,
                INSTALL,
                &[&e2e::uv(context)?, &requirements],
                interrupt,
            )
        },
    )
}
