//! Terraform's configurations and the machine image, without AWS: with stand-ins that `tests/emulated-aws/offline` and `packer/tests` have.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
    thread,
};

use anyhow::{Context, bail};

use super::{
    Tally, leftovers, python,
    steps::{NPM, Surroundings, logged, plain, show},
};
use crate::{
    process::{self, Ended},
    python::{Environment, on_path},
    tools,
};

/// The folder of the installed tools, below the target folder.
const HOME: &str = "xtask/infrastructure";
const BINDINGS_FOLDER: &str = "bindings-25.7.0";

/// Bindings of the AWS provider, which its schema is read from.
const BINDINGS: &str = "npm pack --silent @cdktn/provider-aws@25.7.0
tar -xzf *.tgz --wildcards 'package/lib/*/index.js'
rm *.tgz";

/// A minimal Debian, by the tools in `$1`. Other tests share it, so it is copied and never changed.
pub const DEBIAN_ROOT: &str = r#"export DEBOOTSTRAP_DIR="$1/usr/share/debootstrap"
unshare --mount --pid --kill-child "$1/usr/sbin/debootstrap" --variant=minbase bookworm "$PWD" >&2"#;

/// The root that packer bakes, by the script `$1` from the Debian in `$2`.
const BUILDER: &str = r#"unshare --mount --pid --kill-child bash "$1" "$2" >&2"#;

/// Installs what the tests need below the target folder, and runs them.
pub fn run(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    if on_path("terraform").is_none() {
        return Ok(Tally::skip("`terraform` is not installed, and Debian has no package of it"));
    }
    if let Err(error) = tools::apt(&[NPM], surroundings.interrupt) {
        return Tally::skip_outside_ci(error);
    }
    let (workspace, interrupt) = (surroundings.workspace, surroundings.interrupt);
    let home = workspace.target.join(HOME);
    let environment = Environment::open(&home.join("python"), interrupt)?;
    let sources = workspace.root.join("tests/emulated-aws/offline");
    // The downloads run in parallel, since each waits for a different server.
    let (installed, bindings, packer) = thread::scope(|scope| {
        let bindings = scope.spawn(|| made(surroundings, &home.join(BINDINGS_FOLDER), BINDINGS, &[]));
        let packer = scope.spawn(|| packer(surroundings, &home));
        (install(surroundings, &environment, &sources), bindings.join(), packer.join())
    });
    let installed = installed?;
    if installed.failed > 0 {
        return Ok(installed);
    }
    let bindings = bindings.ok().context("the provider's bindings can't be unpacked")??;
    let mut tests = environment.command(["-m", "pytest", "-p", "no:cacheprovider", "-q", "-rs"]);
    // A test that hangs ends the run with the stacks of all threads. The limit has room for baking an image without a cache.
    tests.args([
        "-o",
        "faulthandler_timeout=1200",
        "-o",
        "faulthandler_exit_on_timeout=true",
        "--max-worker-restart=0",
    ]);
    // The image's tests begin first, since they mostly wait for machines.
    tests
        .args(["-n", "3", "--dist", "loadfile", "--no-loadscope-reorder"])
        .args(surroundings.filter.map(|filter| format!("-k={filter}")));
    tests.arg(workspace.root.join("packer/tests")).arg(&sources);
    tests
        .env("MILLGRID_AWS_BINDINGS", bindings.join("package/lib"))
        .env("MILLGRID_PROGRAMS", workspace.programs())
        .env("PYTHONPYCACHEPREFIX", home.join("bytecode"))
        // Without bytecode each call of the AWS command line takes seconds.
        .env_remove("PYTHONDONTWRITEBYTECODE")
        .env_remove("PYTHONPATH");
    if let Some(path) = environment.python.parent() {
        let others = env::var_os("PATH").unwrap_or_default();
        tests.env("PATH", env::join_paths([path.to_owned()].into_iter().chain(env::split_paths(&others)))?);
    }
    tests.envs(packer.ok().context("packer can't be unpacked")?);
    counted(surroundings, tests)
}

/// Gets packer and the root that it bakes; the variables that name as much of the two as can be had.
fn packer(surroundings: &Surroundings, home: &Path) -> Vec<(&'static str, PathBuf)> {
    let (workspace, mut variables) = (surroundings.workspace, Vec::new());
    let builder = made(surroundings, &home.join("tools"), &unpacking("packer debootstrap"), &[]).and_then(|tools| {
        variables.push(("MILLGRID_PACKER", tools.join("usr/bin/packer")));
        let debian = made(surroundings, &workspace.target.join("xtask/debian-root"), DEBIAN_ROOT, &[&tools])?;
        made(surroundings, &home.join("builder"), BUILDER, &[&workspace.root.join("packer/tests/builder.sh"), &debian])
    });
    match builder {
        Ok(builder) => variables.push(("MILLGRID_BUILDER", builder)),
        Err(error) => println!("   no image is baked, which needs root and Debian's packages: {}", last_line(&error)),
    }
    variables
}

fn last_line(error: &anyhow::Error) -> String {
    format!("{error:#}").lines().last().unwrap_or_default().to_owned()
}

/// Installs what the emulated day needs, and gives this process over to it.
pub fn day(surroundings: &Surroundings, tasks: u32) -> anyhow::Result<ExitCode> {
    let workspace = surroundings.workspace;
    let (home, sources) = (workspace.target.join(HOME), workspace.root.join("tests/emulated-aws/offline"));
    let environment = Environment::open(&home.join("python"), surroundings.interrupt)?;
    if install(surroundings, &environment, &sources)?.failed > 0 {
        bail!("the emulator can't be installed");
    }
    let bindings = made(surroundings, &home.join(BINDINGS_FOLDER), BINDINGS, &[])?;
    let mut day = environment.command([]);
    day.arg(workspace.root.join("tests/emulated-aws/day")).args(["--tasks", &tasks.to_string()]);
    day.arg("--programs").arg(workspace.programs()).arg("--logs").arg(surroundings.logs.join("day"));
    day.arg("--bindings").arg(bindings.join("package/lib"));
    day.env("PYTHONPATH", sources).env("PYTHONPYCACHEPREFIX", home.join("bytecode"));
    process::replace(day)
}

/// The tests' packages. Three hundred megabytes take pip minutes, and uv seconds.
fn install(surroundings: &Surroundings, environment: &Environment, sources: &Path) -> anyhow::Result<Tally> {
    let uv = plain(surroundings, "infrastructure-uv", environment.pip(["install", "uv==0.9.17"]))?;
    if uv.failed > 0 {
        return Ok(uv);
    }
    let mut needs = environment.command(["-m", "uv", "pip", "install", "--quiet", "--native-tls", "--python"]);
    needs.arg(&environment.python).arg("--requirement").arg(sources.join("requirements.txt"));
    needs.arg("--overrides").arg(sources.join("overrides.txt"));
    plain(surroundings, "infrastructure-packages", needs)
}

fn counted(surroundings: &Surroundings, mut tests: Command) -> anyhow::Result<Tally> {
    let root = tempfile::Builder::new().prefix("millgrid-infrastructure-").tempdir()?;
    let ran = logged(surroundings, "infrastructure", tests.env("TMPDIR", root.path()));
    let left = leftovers::kill(root.path())?;
    let (ended, output) = ran?;
    let mut tally = python::count(&output);
    tally.failed += left.len() as u64;
    left.iter().for_each(|process| println!("   left behind, and killed: {process}"));
    output.lines().filter(|line| line.starts_with("SKIPPED")).for_each(|line| println!("   {line}"));
    if ended != Ended::Success || tally.passed == 0 {
        tally.failed = tally.failed.max(1);
        show(surroundings, "infrastructure", ended, &output);
    }
    Ok(tally)
}

/// A script that unpacks Debian's packages without installing them. The machine's own lists of packages may be empty.
pub fn unpacking(packages: &str) -> String {
    format!(
        r#"mkdir -p lists/partial
lists="-o Dir::State::Lists=$PWD/lists"
apt-get -qq $lists update
apt-get -qq $lists download {packages}
for package in *.deb; do dpkg-deb --extract "$package" .; done
rm -r lists *.deb"#
    )
}

/// A folder that a script fills, once; whole, or not there.
pub fn made(surroundings: &Surroundings, folder: &Path, script: &str, arguments: &[&Path]) -> anyhow::Result<PathBuf> {
    if folder.exists() {
        return Ok(folder.to_owned());
    }
    let begun = folder.with_extension("begun");
    if begun.exists() {
        fs::remove_dir_all(&begun).with_context(|| format!("can't remove {}", begun.display()))?;
    }
    fs::create_dir_all(&begun).with_context(|| format!("can't make {}", begun.display()))?;
    let mut shell = Command::new("sh");
    process::output(shell.args(["-euc", script, "sh"]).args(arguments).current_dir(&begun), surroundings.interrupt)?;
    fs::rename(&begun, folder).with_context(|| format!("can't make {}", folder.display()))?;
    Ok(folder.to_owned())
}
