//! `cargo xtask docs`: generates the reference pages and builds the manual. The generator and its tests are the Python
//! files in `xtask/docs`.

use std::process::{Command, ExitCode};

use anyhow::ensure;

use crate::{
    process::{self, Interrupt},
    python::Environment,
    workspace::Workspace,
};

/// Rewrites the generated pages under `docs/`, then builds the site.
pub fn run(workspace: &Workspace, interrupt: &Interrupt) -> anyhow::Result<ExitCode> {
    workspace.build_binaries(interrupt)?;
    let mut generate = python(workspace, interrupt)?;
    generate
        .arg("xtask/docs/generate.py")
        .arg(workspace.programs());
    ensure!(
        process::run(&mut generate, interrupt)?,
        "can't generate the reference pages"
    );
    let site = workspace.target.join("site");
    let mut build = python(workspace, interrupt)?;
    build.args(["-m", "mkdocs", "build", "--site-dir"]);
    ensure!(
        process::run(build.arg(&site), interrupt)?,
        "can't build the manual; fix the warnings above"
    );
    println!(
        "To read the manual, run `python3 -m http.server --bind 127.0.0.1 --directory {}`",
        site.display()
    );
    Ok(ExitCode::SUCCESS)
}

/// A Python with the pinned tools, in the repository's root.
pub fn python(workspace: &Workspace, interrupt: &Interrupt) -> anyhow::Result<Command> {
    let mut python = Environment::locked(workspace, "docs", interrupt)?.command([]);
    python
        .current_dir(&workspace.root)
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .env_remove("PYTHONPATH");
    Ok(python)
}
