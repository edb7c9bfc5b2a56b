//! Checks that the public interface of the last release still exists; see `tests/compat/README.md`.

use std::{
    path::Path,
    process::{Command, ExitCode},
};

use super::{StepContext, Tally, pytest};
use crate::{
    process::{self, Interrupt},
    python::Environment,
    workspace::Workspace,
};

const DIRECTORY: &str = "tests/compat";

/// Compares the built programs and the sources with the committed listing.
pub(super) fn run(context: &StepContext) -> anyhow::Result<Tally> {
    let mut python = interpreter(context.workspace, context.interrupt)?;
    pytest::run(
        context,
        python.current_dir(&context.workspace.root),
        &["-q", "--tb=short", DIRECTORY],
    )
}

/// `cargo xtask record-interface`: rewrites the listing from a checkout of a release and its programs.
pub fn record(
    workspace: &Workspace,
    interrupt: &Interrupt,
    checkout: &Path,
    programs: &Path,
) -> anyhow::Result<ExitCode> {
    let mut record = interpreter(workspace, interrupt)?;
    record
        .arg(workspace.root.join(DIRECTORY).join("interface.py"))
        .args([checkout, programs]);
    process::replace(record)
}

fn interpreter(workspace: &Workspace, interrupt: &Interrupt) -> anyhow::Result<Command> {
    Ok(Environment::locked(workspace, "compat", interrupt)?.command(["-B"]))
}
