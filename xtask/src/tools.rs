//! Installs the programs that xtask needs and the machine lacks.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, ensure};
use test_needs::Need;

use crate::{
    process::{self, Interrupt},
    python::on_path,
    workspace::Workspace,
};

/// The start of a script that downloads Debian's packages with `$lists`. The machine's own lists may be empty.
pub const UPDATE_LISTS: &str = r#"mkdir -p lists/partial
lists="-o Dir::State::Lists=$PWD/lists"
apt-get -qq $lists update"#;

/// Unpacks the package `$1`, after [`UPDATE_LISTS`].
const UNPACK: &str = r#"apt-get -qq $lists download "$1"
dpkg-deb --extract *.deb .
rm -r lists *.deb"#;

/// Installs a minimal Debian, with the debootstrap that is unpacked in `$1`.
pub const DEBOOTSTRAP: &str = r#"export DEBOOTSTRAP_DIR="$1/usr/share/debootstrap"
unshare --mount --pid --kill-child "$1/usr/sbin/debootstrap" --variant=minbase bookworm "$PWD" >&2"#;

/// Returns `directory`, after calling `fill` on an empty one unless it was filled from the same `recipe` before.
///
/// The recipe is stored beside the directory once that is complete. Its lock keeps concurrent callers apart.
pub fn cached(
    directory: PathBuf,
    recipe: &str,
    fill: impl FnOnce(&Path) -> anyhow::Result<()>,
) -> anyhow::Result<PathBuf> {
    let update = || {
        let stamp = directory.with_added_extension("recipe");
        fs::create_dir_all(directory.with_file_name(""))?;
        let lock = File::options().create(true).append(true).open(&stamp)?;
        lock.lock()?;
        if directory.exists() && fs::read_to_string(&stamp)? == recipe {
            return Ok(());
        }
        lock.set_len(0)?;
        if directory.exists() {
            fs::remove_dir_all(&directory)?;
        }
        fs::create_dir(&directory)?;
        fill(&directory).inspect_err(|_| drop(fs::remove_dir_all(&directory)))?;
        anyhow::Ok(fs::write(&stamp, recipe)?)
    };
    update().with_context(|| format!("can't install {}", directory.display()))?;
    Ok(directory)
}

/// Runs a shell script in a directory.
pub fn script(
    directory: &Path,
    script: &str,
    arguments: &[&Path],
    interrupt: &Interrupt,
) -> anyhow::Result<()> {
    let mut shell = Command::new("sh");
    process::output(
        shell
            .args(["-euc", script, "sh"])
            .args(arguments)
            .current_dir(directory),
        interrupt,
    )
    .map(drop)
}

/// Installs packages of conda-forge, and returns their prefix. `packages` are arguments of `micromamba create`.
pub fn conda(
    workspace: &Workspace,
    name: &str,
    packages: &str,
    interrupt: &Interrupt,
) -> anyhow::Result<PathBuf> {
    let create = format!(
        r#"micromamba create --quiet --yes --no-pyc --prefix "$PWD/env" --channel conda-forge {packages}"#
    );
    let directory = cached(workspace.cache(name), &create, |directory| {
        ensure!(
            on_path("micromamba").is_some(),
            "it comes from conda-forge; install `micromamba`"
        );
        script(directory, &create, &[], interrupt)
    });
    Ok(directory?.join("env"))
}

/// Unpacks a Debian package without installing it, which needs no root, and returns its directory.
pub fn unpack(
    workspace: &Workspace,
    package: &str,
    interrupt: &Interrupt,
) -> anyhow::Result<PathBuf> {
    let unpack = format!("{UPDATE_LISTS}\n{UNPACK}");
    cached(workspace.cache(package), &unpack, |directory| {
        script(directory, &unpack, &[package.as_ref()], interrupt)
    })
}

/// The root file system of a minimal Debian. Tests share it, so they copy it and never change it.
pub fn debian_root(workspace: &Workspace, interrupt: &Interrupt) -> anyhow::Result<PathBuf> {
    cached(workspace.cache("debian-root"), DEBOOTSTRAP, |directory| {
        Need::Mounts.probe().context("can't run debootstrap")?;
        script(
            directory,
            DEBOOTSTRAP,
            &[&unpack(workspace, "debootstrap", interrupt)?],
            interrupt,
        )
    })
}

/// Installs the Debian package of each `(program, package)` whose program is not on the PATH. That takes root and apt.
pub fn apt(needs: &[(&str, &str)], interrupt: &Interrupt) -> anyhow::Result<()> {
    let missing = missing_packages(needs);
    if missing.is_empty() {
        return Ok(());
    }

    let names = missing.join(" ");
    ensure!(
        can_install_packages(),
        "missing packages; install them as root with `apt-get install {names}`"
    );
    eprintln!("   installing {names}");
    let install = [
        &["install", "--yes", "--no-install-recommends"],
        missing.as_slice(),
    ]
    .concat();
    for arguments in [&["update"], install.as_slice()] {
        let mut apt = Command::new("apt-get");
        apt.args(["-qq", "-o", "DPkg::Lock::Timeout=300"])
            .args(arguments)
            .env("DEBIAN_FRONTEND", "noninteractive");
        process::output(&mut apt, interrupt).with_context(|| format!("can't install {names}"))?;
    }
    Ok(())
}

/// The packages, of pairs of a program and its package, whose program is not on the PATH.
pub fn missing_packages<'a>(needs: &[(&str, &'a str)]) -> Vec<&'a str> {
    let mut missing: Vec<&str> = needs
        .iter()
        .filter(|(program, _)| on_path(program).is_none())
        .map(|(_, package)| *package)
        .collect();
    missing.sort_unstable();
    missing.dedup();

    missing
}

/// Whether [`apt`] can install packages on this machine.
pub fn can_install_packages() -> bool {
    rustix::process::geteuid().is_root() && on_path("apt-get").is_some()
}

/// Compiles a program from crates.io into the target directory, unless it is there, and returns its path.
pub fn cargo(
    workspace: &Workspace,
    name: &str,
    version: &str,
    interrupt: &Interrupt,
) -> anyhow::Result<PathBuf> {
    let root = workspace.cache(&format!("{name}-{version}"));
    let program = root.join("bin").join(name);
    if !program.exists() {
        eprintln!("   compiling {name} {version}");
        // These tools run for seconds, so optimising them would cost more time than it saves.
        let mut install = workspace.cargo([
            "install",
            "--quiet",
            "--locked",
            "--debug",
            name,
            "--version",
            version,
        ]);
        install
            .arg("--root")
            .arg(&root)
            .env("CARGO_PROFILE_DEV_DEBUG", "false")
            .env("CARGO_INCREMENTAL", "0");
        install.env("CARGO_PROFILE_DEV_DEBUG_ASSERTIONS", "false");
        process::output(&mut install, interrupt)
            .with_context(|| format!("can't install {name}"))?;
    }
    Ok(program)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_filled_again_after_a_failure_or_a_change_of_its_recipe() -> anyhow::Result<()>
    {
        let cache = tempfile::tempdir()?;
        let files = |recipe: &str, fill: &str| -> Option<Vec<_>> {
            let fill = |directory: &Path| script(directory, fill, &[], &Interrupt::default());
            let directory = cached(cache.path().join("tool"), recipe, fill).ok()?;
            Some(
                fs::read_dir(directory)
                    .ok()?
                    .flatten()
                    .map(|file| file.file_name())
                    .collect(),
            )
        };
        assert_eq!(files("1", "touch a"), Some(vec!["a".into()]));
        assert_eq!(files("1", "touch b"), Some(vec!["a".into()]));
        assert_eq!(files("2", "touch c"), Some(vec!["c".into()]));
        assert_eq!(files("3", "touch d; false"), None);
        assert_eq!(files("3", "touch e"), Some(vec!["e".into()]));
        Ok(())
    }
}
