//! `cargo xtask wheel`: the Python package, and the programs as a second wheel beside it.

use std::{env, path::Path, process::ExitCode};

use anyhow::bail;

use crate::{
    package,
    process::{self, Interrupt},
    python::Environment,
    workspace::Workspace,
};

/// Builds both into a folder.
pub fn run(workspace: &Workspace, interrupt: &Interrupt, into: &Path) -> anyhow::Result<ExitCode> {
    workspace.build(package::programs(), interrupt)?;
    let environment = Environment::open(&workspace.cache("wheel"), interrupt)?;
    let into = env::current_dir()?.join(into);
    let mut build = environment.pip(["wheel", "--no-deps", "--wheel-dir"]);
    build.arg(&into).args(["python", "python/programs"].map(|folder| workspace.root.join(folder)));
    if !process::run(build.env("MILLGRID_BINARIES", workspace.programs()), interrupt)? {
        bail!("pip can't build the wheels");
    }
    println!("{}", into.display());
    Ok(ExitCode::SUCCESS)
}
