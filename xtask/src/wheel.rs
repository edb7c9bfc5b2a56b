//! `cargo xtask wheel`: the Python package, and the programs as a second wheel beside it.

use std::{fs, path::Path, process::ExitCode};

use anyhow::Context;

use crate::{
    checksums, package,
    process::{self, Interrupt},
    python::Uv,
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

    let uv = Uv::install(workspace, interrupt)?;
    for project in ["python", "python/programs"] {
        let mut build = uv.build_wheel(&workspace.root.join(project), into)?;
        build.env("MILLGRID_BINARIES", workspace.programs());
        process::output(&mut build, interrupt)
            .with_context(|| format!("can't build the wheel of {project}"))?;
    }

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
