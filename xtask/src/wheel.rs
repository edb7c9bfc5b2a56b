//! `cargo xtask wheel`: the Python package, and the programs as a second wheel beside it.

use std::{fs, path::Path, process::ExitCode};

use anyhow::ensure;

use crate::{
    checksums, package,
    process::{self, Interrupt},
    python::Environment,
    workspace::Workspace,
};

/// Builds the programs and both wheels.
pub fn run(
    workspace: &Workspace,
    interrupt: &Interrupt,
    options: &package::Options,
) -> anyhow::Result<ExitCode> {
    let into = options.create_directory()?;
    workspace.build(
        package::programs().filter(|name| workspace.can_build(name)),
        interrupt,
    )?;
    make(workspace, interrupt, &into)?;
    println!("{}", into.display());
    Ok(ExitCode::SUCCESS)
}

/// Packs the Python package and the built programs into an existing directory.
pub fn make(workspace: &Workspace, interrupt: &Interrupt, into: &Path) -> anyhow::Result<()> {
    if !workspace.is_for_macos() {
        remove_earlier_build(workspace, into)?;
    }
    let environment = Environment::open(&workspace.cache("wheel"), interrupt)?;
    let mut build = environment.pip(["wheel", "--no-deps", "--wheel-dir"]);
    build
        .arg(into)
        .args(["python", "python/programs"].map(|folder| workspace.root.join(folder)));
    ensure!(
        process::run(
            build.env("MILLGRID_BINARIES", workspace.programs()),
            interrupt
        )?,
        "pip can't build the wheels"
    );
    checksums::write(into, interrupt)
}

/// A wheel for another glibc has another name, so the new one wouldn't replace it, and pip might prefer it.
fn remove_earlier_build(workspace: &Workspace, directory: &Path) -> anyhow::Result<()> {
    let prefix = concat!(
        "millgrid_bin-",
        env!("CARGO_PKG_VERSION"),
        "-py3-none-manylinux_"
    );
    let suffix = format!("_{}.whl", workspace.architecture().machine());
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry
            .file_name()
            .to_str()
            .is_some_and(|name| name.starts_with(prefix) && name.ends_with(&suffix))
        {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
