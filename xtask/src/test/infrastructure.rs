//! Terraform's configurations and the machine image, without AWS: with stand-ins that `terraform/offline` and `packer/tests` have.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
    thread,
};

use anyhow::{Context, bail};

use super::{
    Tally, leftovers, python,
    steps::{Surroundings, logged, plain, show},
};
use crate::{
    process::{self, Ended},
    python::{Environment, on_path},
};

/// Where all that is installed lies, below the target folder.
const HOME: &str = "xtask/infrastructure";
const BINDINGS_FOLDER: &str = "bindings-25.7.0";

/// Bindings of the AWS provider, which its schema is read from.
const BINDINGS: &str = "npm pack --silent @cdktn/provider-aws@25.7.0
tar -xzf *.tgz --wildcards 'package/lib/*/index.js'
rm *.tgz";

/// Packer, and a server for it to speak to, unpacked and not installed. The machine's own lists of packages may be empty.
const DEBIAN: &str = "mkdir -p lists/partial packer
lists=\"-o Dir::State::Lists=$PWD/lists\"
apt-get -qq $lists update
apt-get -qq $lists download packer openssh-server libwrap0
dpkg-deb --extract packer_*.deb packer
rm -r lists packer_*.deb";

/// Installs what the tests need below the target folder, and runs them.
pub fn run(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    for tool in ["terraform", "npm"] {
        if on_path(tool).is_none() {
            println!("   nothing is checked: `{tool}` isn't installed");
            return Ok(Tally::default());
        }
    }
    let (workspace, interrupt) = (surroundings.workspace, surroundings.interrupt);
    let home = workspace.target.join(HOME);
    let environment = Environment::open(&home.join("python"), interrupt)?;
    let sources = workspace.root.join("terraform/offline");
    // The downloads come from different servers, so they run in parallel.
    let (installed, bindings, debian) = thread::scope(|scope| {
        let bindings = scope.spawn(|| made(surroundings, &home.join(BINDINGS_FOLDER), BINDINGS));
        let debian = scope.spawn(|| made(surroundings, &home.join("debian"), DEBIAN));
        (install(surroundings, &environment, &sources), bindings.join(), debian.join())
    });
    let installed = installed?;
    if installed.failed > 0 {
        return Ok(installed);
    }
    let bindings = bindings.ok().context("the provider's bindings can't be unpacked")??;
    let mut tests = environment.command(["-m", "pytest", "-p", "no:cacheprovider", "-q", "-rs"]);
    // Two processes run the tests, which mostly wait for terraform or packer.
    tests.args(["-n", "2", "--dist", "loadfile"]).args(surroundings.filter.map(|filter| format!("-k={filter}")));
    tests.arg(&sources).arg(workspace.root.join("packer/tests"));
    tests
        .env("MILLGRID_AWS_BINDINGS", bindings.join("package/lib"))
        .env("PYTHONPYCACHEPREFIX", home.join("bytecode"))
        .env_remove("PYTHONPATH");
    if let Some(path) = environment.python.parent() {
        let others = env::var_os("PATH").unwrap_or_default();
        tests.env("PATH", env::join_paths([path.to_owned()].into_iter().chain(env::split_paths(&others)))?);
    }
    match debian.ok().context("its package can't be unpacked")? {
        Ok(debian) => {
            tests.env("MILLGRID_PACKER", debian.join("packer/usr/bin/packer")).env("MILLGRID_SSHD_PACKAGES", debian);
        }
        Err(error) => println!("   no image is made, since packer can't be had: {error:#}"),
    }
    counted(surroundings, tests)
}

/// Installs what the emulated day needs, and gives this process over to it.
pub fn day(surroundings: &Surroundings, tasks: u32) -> anyhow::Result<ExitCode> {
    let workspace = surroundings.workspace;
    let (home, sources) = (workspace.target.join(HOME), workspace.root.join("terraform/offline"));
    let environment = Environment::open(&home.join("python"), surroundings.interrupt)?;
    if install(surroundings, &environment, &sources)?.failed > 0 {
        bail!("the emulator can't be installed");
    }
    let bindings = made(surroundings, &home.join(BINDINGS_FOLDER), BINDINGS)?;
    let mut day = environment.command([]);
    day.arg(workspace.root.join("terraform/day")).args(["--tasks", &tasks.to_string()]);
    day.arg("--programs").arg(workspace.target.join("release")).arg("--logs").arg(surroundings.logs.join("day"));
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

/// Creates a folder with a script unless it exists. The folder appears complete or not at all.
pub fn made(surroundings: &Surroundings, folder: &Path, script: &str) -> anyhow::Result<PathBuf> {
    if folder.exists() {
        return Ok(folder.to_owned());
    }
    let begun = folder.with_extension("begun");
    if begun.exists() {
        fs::remove_dir_all(&begun).with_context(|| format!("can't remove {}", begun.display()))?;
    }
    fs::create_dir_all(&begun).with_context(|| format!("can't make {}", begun.display()))?;
    process::output(Command::new("sh").args(["-euc", script]).current_dir(&begun), surroundings.interrupt)?;
    fs::rename(&begun, folder).with_context(|| format!("can't make {}", folder.display()))?;
    Ok(folder.to_owned())
}
