//! Builds the programs of another commit, to upgrade from them or to compare with them.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, ensure};

use crate::{
    process::{self, Interrupt},
    tools,
    workspace::{BINARIES, Workspace},
};

/// The cheapest profile that behaves like a release.
const UNOPTIMIZED: &str = "
[profile.dev]
debug = false
debug-assertions = false
overflow-checks = false
incremental = false

[profile.ci]
inherits = \"dev\"
";

/// A commit of this repository.
pub struct Commit {
    /// The abbreviated hash.
    pub id: String,
    /// The directory that keeps what was built from this commit.
    pub cache: PathBuf,
}

impl Commit {
    /// Resolves a hash, tag or branch.
    pub fn find(workspace: &Workspace, interrupt: &Interrupt, name: &str) -> anyhow::Result<Self> {
        let revision = format!("{name}^{{commit}}");
        let id = process::output(
            git(workspace).args(["rev-parse", "--verify", "--short=8", &revision]),
            interrupt,
        )
        .with_context(|| {
            format!("can't find the commit `{name}`; a shallow clone needs `git fetch --unshallow`")
        })?;
        let id = id.trim().to_owned();
        Ok(Self {
            cache: workspace.target.join("commits").join(&id),
            id,
        })
    }

    /// Unpacks the sources, replacing an earlier copy, and returns their directory.
    pub fn unpack(&self, workspace: &Workspace, interrupt: &Interrupt) -> anyhow::Result<PathBuf> {
        let source = self.cache.join("source");
        let archive = self.cache.join("source.tar");
        if source.exists() {
            fs::remove_dir_all(&source)
                .with_context(|| format!("can't remove {}", source.display()))?;
        }
        fs::create_dir_all(&source)
            .with_context(|| format!("can't create {}", source.display()))?;
        process::output(
            git(workspace)
                .args(["archive", "--output"])
                .arg(&archive)
                .arg(&self.id),
            interrupt,
        )?;
        // `-m` dates the files now. With the commit's date, Cargo would take another commit's crates for up to date.
        process::output(
            Command::new("tar")
                .arg("-xmf")
                .arg(&archive)
                .current_dir(&source),
            interrupt,
        )?;
        fs::remove_file(&archive)?;
        Ok(source)
    }

    /// Builds the programs for the workspace's target, unless an earlier run has, and returns their directory.
    ///
    /// A release build uses the commit's own settings, and any other is unoptimized. All commits share one target
    /// directory, and with it the dependencies that they have in common.
    pub fn build(&self, workspace: &Workspace, interrupt: &Interrupt) -> anyhow::Result<PathBuf> {
        let subdirectory = workspace
            .programs()
            .strip_prefix(&workspace.target)?
            .to_owned();
        let toolchain = workspace.output(&["--version"])?;
        tools::cached(self.cache.join(&subdirectory), &toolchain, |programs| {
            let source = self.unpack(workspace, interrupt)?;
            let target = self.cache.with_file_name("target");
            if !workspace.profile.is_shipped() {
                remove_optimization(&source)?;
            }
            let mut cargo = workspace.cargo_build(interrupt)?;
            cargo
                .current_dir(&source)
                .env_remove("RUSTC_WORKSPACE_WRAPPER")
                .env("MILLGRID_COMMIT", &self.id);
            cargo
                .args(BINARIES.iter().flat_map(|name| ["--bin", name]))
                .arg("--target-dir")
                .arg(&target);
            ensure!(
                process::run_cargo(&mut cargo, interrupt)?,
                "the commit {} doesn't build",
                self.id
            );
            for name in BINARIES {
                let built = target.join(&subdirectory).join(name);
                fs::copy(&built, programs.join(name))
                    .with_context(|| format!("can't copy {}", built.display()))?;
            }
            Ok(())
        })
    }
}

/// Replaces a commit's profiles and compiler flags. Cargo's `--config` wouldn't reach the settings of single packages.
fn remove_optimization(source: &Path) -> anyhow::Result<()> {
    let path = source.join("Cargo.toml");
    let mut manifest: toml::Table = fs::read_to_string(&path)?.parse()?;
    manifest.remove("profile");
    fs::write(path, format!("{manifest}{UNOPTIMIZED}"))?;
    fs::remove_dir_all(source.join(".cargo")).context("can't remove the commit's `.cargo`")
}

fn git(workspace: &Workspace) -> Command {
    let mut command = Command::new("git");
    command.current_dir(&workspace.root);
    command
}
