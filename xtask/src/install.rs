//! `cargo xtask install`: the programs in PREFIX/bin.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use anyhow::Context;

use crate::{
    package,
    process::Interrupt,
    workspace::{BINARIES, Workspace},
};

/// Debian 12 has glibc 2.36, and its builds need no symbol that Amazon Linux 2023 lacks.
const PORTABLE_GLIBC_MINOR: u32 = 36;

/// The options of `cargo xtask install`.
#[derive(clap::Args)]
pub struct Options {
    /// They go to PREFIX/bin
    #[arg(long, default_value = "~/.local")]
    prefix: PathBuf,
    /// Leave out millgrid-machine, which only `millgrid aws up` needs
    #[arg(long)]
    without_aws: bool,
}

/// Builds and copies.
pub fn run(
    workspace: &Workspace,
    interrupt: &Interrupt,
    options: &Options,
) -> anyhow::Result<ExitCode> {
    let mut programs: Vec<&str> = if options.without_aws {
        BINARIES.to_vec()
    } else {
        package::programs().collect()
    };
    programs.retain(|name| workspace.can_build(name));
    let libc = Command::new("getconf")
        .arg("GNU_LIBC_VERSION")
        .output()
        .map(|output| output.stdout)
        .unwrap_or_default();
    let is_portable =
        workspace.cross.is_some() || builds_for_amazon_linux(&String::from_utf8_lossy(&libc));
    if programs.contains(&"millgrid-machine") && !is_portable {
        eprintln!(
            "note: `millgrid aws up` will probably refuse programs built for this system, since they must run on Amazon \
             Linux 2023; add `--target {}`",
            workspace.architecture().name()
        );
    }
    workspace.build(programs.iter().copied(), interrupt)?;
    let folder = expand(&options.prefix)?.join("bin");
    fs::create_dir_all(&folder).with_context(|| format!("can't make {}", folder.display()))?;
    for name in programs {
        let to = folder.join(name);
        // A running program can't be written over, but another may take its name.
        let fresh = folder.join(format!(".{name}.new"));
        fs::copy(workspace.program(name), &fresh)
            .with_context(|| format!("can't write {}", fresh.display()))?;
        fs::rename(&fresh, &to).with_context(|| format!("can't replace {}", to.display()))?;
        println!("{}", to.display());
    }
    let on_path = env::var_os("PATH")
        .is_some_and(|path| env::split_paths(&path).any(|entry| entry == folder));
    if !on_path {
        eprintln!(
            "note: {} is not on the PATH; add it with: export PATH=\"{0}:$PATH\"",
            folder.display()
        );
    }
    Ok(ExitCode::SUCCESS)
}

fn builds_for_amazon_linux(libc: &str) -> bool {
    let minor = libc
        .trim()
        .strip_prefix("glibc 2.")
        .and_then(|minor| minor.parse::<u32>().ok());
    minor.is_some_and(|minor| minor <= PORTABLE_GLIBC_MINOR)
}

/// Expands a leading `~`: the default prefix has one, and passes through no shell.
fn expand(prefix: &Path) -> anyhow::Result<PathBuf> {
    match prefix.strip_prefix("~") {
        Ok(rest) => Ok(PathBuf::from(
            env::var_os("HOME").context("HOME is not set; use --prefix")?,
        )
        .join(rest)),
        Err(_) => Ok(prefix.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn neither_a_newer_glibc_nor_macos_builds_for_amazon_linux() {
        assert_eq!(
            ["glibc 2.36\n", "glibc 2.39\n", ""].map(super::builds_for_amazon_linux),
            [true, false, false]
        );
    }
}
