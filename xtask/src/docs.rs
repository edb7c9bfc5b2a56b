//! `cargo xtask docs`: generates the reference pages and builds the manual. The generator and its tests are the Python
//! files in `xtask/docs`.

use std::{
    path::PathBuf,
    process::{Command, ExitCode},
};

use anyhow::{Context, ensure};

use crate::{
    process::{self, Ended, Interrupt},
    python::Environment,
    test::{
        Tally, count_pytest,
        steps::{Surroundings, logged, show},
    },
    tools,
    workspace::Workspace,
};

/// Rewrites the generated pages under `docs/`, then builds the site.
pub fn run(workspace: &Workspace, interrupt: &Interrupt) -> anyhow::Result<ExitCode> {
    workspace.build_binaries(interrupt)?;
    let environment = environment(workspace, interrupt)?;
    let mut generate = python(workspace, &environment, ["xtask/docs/generate.py"]);
    ensure!(process::run(generate.arg(programs(workspace)?), interrupt)?, "can't generate the reference pages");
    let site = workspace.target.join("site");
    let mut build = python(workspace, &environment, ["-m", "mkdocs", "build", "--site-dir"]);
    ensure!(process::run(build.arg(&site), interrupt)?, "can't build the manual; fix the warnings above");
    println!("To read the manual, run `python3 -m http.server --bind 127.0.0.1 --directory {}`", site.display());
    Ok(ExitCode::SUCCESS)
}

/// The `docs` step of the tests: the generated pages are current, the site builds, and its search finds the answers.
/// It changes no file of the repository.
pub fn check(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    let Surroundings { workspace, interrupt, filter, .. } = *surroundings;
    tools::apt(&[("node", "nodejs")], interrupt)?;
    let environment = environment(workspace, interrupt)?;
    let mut pytest = python(workspace, &environment, ["-m", "pytest", "-q", "-p", "no:cacheprovider", "xtask/docs"]);
    pytest.env("MILLGRID_PROGRAMS", programs(workspace)?);
    if let Some(filter) = filter {
        pytest.args(["-k", filter]);
    }
    let (ended, output) = logged(surroundings, "docs", &mut pytest)?;
    let mut tally = count_pytest(&output);
    if ended != Ended::Success {
        tally.failed = tally.failed.max(1);
        show(surroundings, "docs", ended, &output);
    }
    Ok(tally)
}

/// Opens the virtual environment with the pinned tools.
fn environment(workspace: &Workspace, interrupt: &Interrupt) -> anyhow::Result<Environment> {
    let environment = Environment::open(&workspace.target.join("xtask/docs"), interrupt)?;
    let mut install = environment.pip(["install", "--requirement"]);
    install.arg(workspace.root.join("xtask/docs/requirements.txt"));
    ensure!(process::run(&mut install, interrupt)?, "pip can't install xtask/docs/requirements.txt");
    Ok(environment)
}

fn python<const N: usize>(workspace: &Workspace, environment: &Environment, arguments: [&str; N]) -> Command {
    let mut python = environment.command(arguments);
    python.current_dir(&workspace.root).env("PYTHONDONTWRITEBYTECODE", "1").env_remove("PYTHONPATH");
    python
}

/// The directory of the built programs.
fn programs(workspace: &Workspace) -> anyhow::Result<PathBuf> {
    Ok(workspace.program("millgrid").parent().context("the programs have no directory")?.to_owned())
}
