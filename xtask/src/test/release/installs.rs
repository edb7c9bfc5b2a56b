//! Installs Millgrid into an empty directory as `docs/install.md` describes, and follows the manual without Rust.

use std::{
    env,
    ffi::{OsStr, OsString},
    fs,
    path::Path,
    process::Command,
};

use anyhow::Context;

use super::build_apart;
use crate::{
    process,
    python::Environment,
    test::{StepContext, Tally, build::TestProgram, libtest},
    tools, wheel,
};

const TUTORIAL: &str = "the_local_part_of_the_tutorial_does_what_it_shows";

/// The target directory of `cargo install`, which keeps the compiled dependencies between runs.
const GIT_BUILD: &str = "install-build";

/// Links the system's programs, except for Rust's and an installed Millgrid's, into `system/`.
const SYSTEM: &str = "mkdir system; cd system; ln -s /usr/bin/* .; rm -f cargo* rust* millgrid*";

/// Installs the two wheels for this machine. Their dependencies must have wheels too.
const PIP_INSTALL: &str = "PATH=$1
sha256sum --check SHA256SUMS
pip install --only-binary :all: ./millgrid-*.whl ./millgrid_bin-*manylinux*_$(uname -m).whl
python -Ic 'import millgrid'";

/// Installs the wheels of the built release in `MILLGRID_TEST_DIST`, or else wheels of the tests' programs.
pub fn wheels(context: &StepContext) -> anyhow::Result<Tally> {
    let StepContext {
        workspace,
        interrupt,
        logs,
        ..
    } = context;
    let packed = tempfile::tempdir_in(logs)?;
    let dist = match env::var_os("MILLGRID_TEST_DIST") {
        Some(directory) => fs::canonicalize(&directory)
            .with_context(|| format!("can't open MILLGRID_TEST_DIST, {}", directory.display()))?,
        None => {
            wheel::make(workspace, interrupt, packed.path())?;
            packed.path().to_owned()
        }
    };

    let prefix = tempfile::tempdir_in(logs)?;
    let path = prepare(context, prefix.path())?;
    tools::script(&dist, PIP_INSTALL, &[path.as_ref()], interrupt)?;

    let tutorial = follow_tutorial(context, "release-wheels", prefix.path(), &path)?;
    Ok(tutorial + follow_inference_recipe(context, &path)?)
}

/// Runs the page's `cargo install` on this repository's last commit. Unlike xtask, it resolves each package's features
/// separately.
pub fn git(context: &StepContext) -> anyhow::Result<Tally> {
    let StepContext {
        workspace, logs, ..
    } = context;
    let page = fs::read_to_string(workspace.root.join("docs/install.md"))?;
    let line = page
        .lines()
        .find_map(|line| line.strip_prefix("cargo install "));
    let words = line
        .context("docs/install.md has no line that starts with `cargo install`")?
        .split_whitespace();
    let url = format!("file://{}", workspace.root.display());
    let prefix = tempfile::tempdir_in(logs)?;
    let path = prepare(context, prefix.path())?;
    let mut install = workspace.cargo(["install", "--debug", "--root"]);
    install
        .arg(prefix.path())
        .args(words.map(|word| if word == "URL" { &url } else { word }));

    clean_own_crates(context)?;
    build_apart(context, install.env_remove("MILLGRID_COMMIT"), GIT_BUILD)?;
    follow_tutorial(context, "release-git", prefix.path(), &path)
}

/// Cargo assumes that a git dependency's files never change, so it would reuse what an earlier commit's build scripts made.
fn clean_own_crates(context: &StepContext) -> anyhow::Result<()> {
    let workspace = context.workspace;
    let mut clean = workspace.cargo(["clean", "--locked", "--workspace"]);
    clean.env("CARGO_TARGET_DIR", workspace.cache(GIT_BUILD));
    process::output(&mut clean, context.interrupt)?;
    Ok(())
}

/// Makes `prefix` a Python environment, and returns a PATH that has its programs and no Rust.
fn prepare(context: &StepContext, prefix: &Path) -> anyhow::Result<OsString> {
    Environment::open(prefix, context.interrupt)?;
    tools::script(prefix, SYSTEM, &[], context.interrupt)?;
    Ok(env::join_paths([
        prefix.join("bin"),
        prefix.join("system"),
    ])?)
}

fn follow_tutorial(
    context: &StepContext,
    name: &str,
    prefix: &Path,
    path: &OsStr,
) -> anyhow::Result<Tally> {
    // An end-to-end test runs the programs in its own directory.
    let built = context.build()?.test("tests/e2e", "grid")?;
    let test = TestProgram {
        path: prefix.join("bin/e2e"),
        ..built.clone()
    };
    fs::hard_link(&built.path, &test.path)?;
    let mut tutorial = test.command(Some(TUTORIAL));
    tutorial.env("PATH", path).env_remove("LD_LIBRARY_PATH");
    // Without a filter, the run fails if the test has been renamed.
    StepContext {
        filter: None,
        ..*context
    }
    .tests(name, &mut tutorial, libtest::read)
}

fn follow_inference_recipe(context: &StepContext, path: &OsStr) -> anyhow::Result<Tally> {
    // The target directory may be inside the repository, whose rules would then decide what is shipped.
    let directory = tempfile::tempdir()?;

    let mut recipe = Command::new("sh");
    recipe
        .args(["-c", include_str!("inference.sh"), "sh"])
        .arg(&context.workspace.root)
        .current_dir(&directory)
        .env("PATH", path)
        .env_remove("LD_LIBRARY_PATH");
    context.check("release-wheels-inference", &mut recipe)
}
