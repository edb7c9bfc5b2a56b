//! Checks that the public interface of the last release still exists; see `tests/compat/README.md`.

use std::{
    path::Path,
    process::{Command, ExitCode},
};

use super::{
    Tally, python,
    steps::{Surroundings, show},
};
use crate::{
    process::{self, Ended, Interrupt},
    python::Environment,
    workspace::Workspace,
};

const DIRECTORY: &str = "tests/compat";

/// Compares the built programs and the sources with the committed listing.
pub fn run(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    let mut tests = interpreter(surroundings.workspace, surroundings.interrupt)?;
    tests
        .args(["-m", "pytest", "-p", "no:cacheprovider", "-q", "--tb=short"])
        .arg(surroundings.workspace.root.join(DIRECTORY));
    tests.env("MILLGRID_PROGRAMS", surroundings.workspace.programs());
    let (ended, output, mut tally) = python::watched(surroundings, "compat", tests)?;
    tally.add(&python::count(&output));
    if ended != Ended::Success {
        tally.failed = tally.failed.max(1);
        show(surroundings, "compat", ended, &output);
    }
    Ok(tally)
}

/// `cargo xtask record-interface`: rewrites the listing from a checkout of a release and its programs.
pub fn record(
    workspace: &Workspace,
    interrupt: &Interrupt,
    checkout: &Path,
    programs: &Path,
) -> anyhow::Result<ExitCode> {
    let mut record = interpreter(workspace, interrupt)?;
    record.arg(workspace.root.join(DIRECTORY).join("interface.py")).args([checkout, programs]);
    process::replace(record)
}

fn interpreter(workspace: &Workspace, interrupt: &Interrupt) -> anyhow::Result<Command> {
    let environment = Environment::open(&workspace.target.join("xtask/compat"), interrupt)?;
    let requirements = workspace.root.join(DIRECTORY).join("requirements.txt");
    process::output(environment.pip(["install", "--requirement"]).arg(requirements), interrupt)?;
    Ok(environment.command(["-B"]))
}
