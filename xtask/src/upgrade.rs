//! `cargo xtask upgrade-test`: upgrades a busy grid from a released commit to this checkout.
//!
//! This file builds both releases. The scenario is `tests/upgrade/scenario.py`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use anyhow::{Context, ensure};

use crate::{
    process::{self, Interrupt},
    python::Environment,
    workspace::{BINARIES, Workspace},
};

/// Packages that an old release's profile optimizes by name. Overriding the profile's default doesn't reach them.
const OPTIMIZED_PACKAGES: [&str; 2] = ["client", "dev-s3"];

/// Arguments of `upgrade-test`.
#[derive(clap::Args)]
pub struct Options {
    /// The released commit to upgrade from
    commit: String,
    /// Use the release's three programs in this directory instead of building them
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Write the release's stored fixture to tests/e2e/fixtures instead of running the test
    #[arg(long)]
    fixture: bool,
}

/// Runs the test. Everything that it builds stays in `target/upgrade/COMMIT` for the next run.
pub fn run(workspace: &Workspace, interrupt: &Interrupt, options: &Options) -> anyhow::Result<ExitCode> {
    let revision = format!("{}^{{commit}}", options.commit);
    let mut resolve = git(workspace);
    let commit = process::output(resolve.args(["rev-parse", "--verify", "--short=8", &revision]), interrupt)
        .with_context(|| {
            format!("can't find the commit `{}`; a shallow clone needs `git fetch --unshallow`", options.commit)
        })?;
    let commit = commit.trim();
    let cache = workspace.target.join("upgrade").join(commit);
    let source = unpack(workspace, interrupt, commit, &cache)?;
    let old = match &options.programs {
        Some(directory) => directory.clone(),
        None => build(workspace, interrupt, &source, &cache)?,
    };
    for program in BINARIES {
        ensure!(old.join(program).is_file(), "{} doesn't contain `{program}`", old.display());
    }

    let environment = Environment::open(&cache.join("python"), interrupt)?;
    let scripts = workspace.root.join("tests/upgrade");
    let mut script = environment.command(["-B"]);
    if options.fixture {
        let archive = workspace.root.join(format!("tests/e2e/fixtures/{commit}.tar.gz"));
        script.args([scripts.join("fixture.py"), old, archive]);
    } else {
        let package = format!("{}[s3]", source.join("python").display());
        process::output(environment.pip(["install"]).arg(package), interrupt)?;
        workspace.build_binaries(interrupt)?;
        script.args([scripts.join("scenario.py"), old, workspace.program("")]);
    }
    process::replace(script)
}

fn git(workspace: &Workspace) -> Command {
    let mut command = Command::new("git");
    command.current_dir(&workspace.root);
    command
}

/// Unpacks a commit's sources, unless an earlier run has.
fn unpack(workspace: &Workspace, interrupt: &Interrupt, commit: &str, cache: &Path) -> anyhow::Result<PathBuf> {
    let (source, unfinished, archive) = (cache.join("source"), cache.join("source.new"), cache.join("source.tar"));
    if !source.exists() {
        fs::create_dir_all(&unfinished).with_context(|| format!("can't create {}", unfinished.display()))?;
        process::output(git(workspace).args(["archive", "--output"]).arg(&archive).arg(commit), interrupt)?;
        process::output(Command::new("tar").arg("-xf").arg(&archive).current_dir(&unfinished), interrupt)?;
        fs::remove_file(&archive)?;
        fs::rename(&unfinished, &source)?;
    }
    Ok(source)
}

/// Builds a release without optimization, and returns the directory of its programs.
fn build(workspace: &Workspace, interrupt: &Interrupt, source: &Path, cache: &Path) -> anyhow::Result<PathBuf> {
    let target = cache.join("target");
    let mut cargo = workspace.cargo(["build", "--release", "--locked", "--config", "profile.release.opt-level=0"]);
    cargo.env_remove("RUSTC_WORKSPACE_WRAPPER").env_remove("MILLGRID_COMMIT");
    for package in OPTIMIZED_PACKAGES {
        cargo.args(["--config", &format!("profile.release.package.{package}.opt-level=0")]);
    }
    cargo.args(BINARIES.iter().flat_map(|name| ["--bin", name])).arg("--target-dir").arg(&target).current_dir(source);
    ensure!(process::run_cargo(&mut cargo, interrupt)?, "the old release doesn't build");
    Ok(target.join("release"))
}
