//! Installs the programs that xtask needs and the machine lacks.

use std::{path::PathBuf, process::Command};

use anyhow::{Context, ensure};

use crate::{
    process::{self, Interrupt},
    python::on_path,
    workspace::Workspace,
};

/// Installs the Debian package of each `(program, package)` whose program is not on the PATH. That takes root and apt.
pub fn apt(needs: &[(&str, &str)], interrupt: &Interrupt) -> anyhow::Result<()> {
    let missing: Vec<&str> =
        needs.iter().filter(|(program, _)| on_path(program).is_none()).map(|(_, package)| *package).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let names = missing.join(" ");
    let can_install = rustix::process::geteuid().is_root() && on_path("apt-get").is_some();
    ensure!(can_install, "missing packages; install them as root with `apt-get install {names}`");
    eprintln!("   installing {names}");
    let install = [&["install", "--yes", "--no-install-recommends"], missing.as_slice()].concat();
    for arguments in [&["update"], install.as_slice()] {
        let mut apt = Command::new("apt-get");
        apt.args(["-qq", "-o", "DPkg::Lock::Timeout=300"]).args(arguments).env("DEBIAN_FRONTEND", "noninteractive");
        process::output(&mut apt, interrupt).with_context(|| format!("can't install {names}"))?;
    }
    Ok(())
}

/// Compiles a program from crates.io into the target directory, unless it is there, and returns its path.
pub fn cargo(workspace: &Workspace, name: &str, version: &str, interrupt: &Interrupt) -> anyhow::Result<PathBuf> {
    let root = workspace.target.join("xtask").join(format!("{name}-{version}"));
    let program = root.join("bin").join(name);
    if !program.exists() {
        eprintln!("   compiling {name} {version}");
        // These tools run for seconds, so optimising them would cost more time than it saves.
        let mut install = workspace.cargo(["install", "--quiet", "--locked", "--debug", name, "--version", version]);
        install.arg("--root").arg(&root).env("CARGO_PROFILE_DEV_DEBUG", "false").env("CARGO_INCREMENTAL", "0");
        install.env("CARGO_PROFILE_DEV_DEBUG_ASSERTIONS", "false");
        process::output(&mut install, interrupt).with_context(|| format!("can't install {name}"))?;
    }
    Ok(program)
}
