//! Terraform, the machine image and `millgrid aws` on the emulated AWS of `tests/emulated-aws`.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
    thread,
};

use anyhow::{Context, bail, ensure};

use super::{
    Tally, leftovers, python,
    steps::{Surroundings, logged, plain, show},
};
use crate::{
    process::{self, Ended},
    python::{Environment, on_path},
    tools,
};

/// The folder of the installed tools, below the target folder.
const HOME: &str = "xtask/infrastructure";
/// The emulator and its tests, below the repository.
const SOURCES: &str = "tests/emulated-aws";
const PROVIDER_VERSION: &str = "6.46.0";

/// Version `$1` of Terraform's AWS provider. The package's `plugins` directory is a filesystem mirror.
const PROVIDER: &str = r#"micromamba create --quiet --yes --no-deps --prefix "$PWD/env" --channel conda-forge \
    "terraform-provider-aws=$1"
mv env/plugins .
rm -r env"#;

/// The Python package in `$3`, installed by the uv of `$1` for the Python of the root `$2`, which workers have too.
const CLIENT: &str = r#""$1" -m uv venv --quiet --relocatable --python "$2/usr/bin/python3" .
"$1" -m uv pip install --quiet --native-tls --python bin/python "$3""#;

/// A minimal Debian, by the tools in `$1`. Other tests share it, so it is copied and never changed.
pub const DEBIAN_ROOT: &str = r#"export DEBOOTSTRAP_DIR="$1/usr/share/debootstrap"
unshare --mount --pid --kill-child "$1/usr/sbin/debootstrap" --variant=minbase bookworm "$PWD" >&2"#;

/// The root that stands for Amazon Linux, by the script `$1` from the Debian in `$2`.
const BUILDER: &str = r#"unshare --mount --pid --kill-child bash "$1" "$2" >&2"#;

/// Installs what the tests need below the target folder, and runs those for CI.
pub fn run(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    if on_path("terraform").is_none() {
        return Ok(Tally::skip("`terraform` is not installed, and Debian has no package of it"));
    }
    let mut tests = pytest(surroundings)?;
    // The tests with machines begin first, since they take longest.
    tests.args(["-n", "3", "--dist", "loadfile", "--no-loadscope-reorder", "--max-worker-restart=0"]);
    tests.args(["stories", "offline"].map(|name| surroundings.workspace.root.join(SOURCES).join(name)));
    counted(surroundings, tests)
}

/// Runs the tests that are marked `soak`, one at a time. A filter that matches none of them gives an empty tally.
pub fn soak(surroundings: &Surroundings) -> anyhow::Result<Tally> {
    if on_path("terraform").is_none() {
        return Ok(Tally::skip("`terraform` is not installed, and Debian has no package of it"));
    }
    let (workspace, mut tests) = (surroundings.workspace, pytest(surroundings)?);
    let home = workspace.target.join(HOME);
    let (client, builder) = (home.join("client"), home.join("builder"));
    if builder.exists() {
        if client.exists() {
            fs::remove_dir_all(&client).with_context(|| format!("can't remove {}", client.display()))?;
        }
        let arguments: [&Path; 3] = [&home.join("python/bin/python"), &builder, &workspace.root.join("python")];
        tests.env("MILLGRID_CLIENT_PYTHON", made(surroundings, &client, CLIENT, &arguments)?.join("bin/python"));
    }
    tests.args(["-m", "soak"]).arg(workspace.root.join(SOURCES));
    counted(surroundings, tests)
}

/// Installs what the emulated day needs, and gives this process over to it.
pub fn day(surroundings: &Surroundings, tasks: u32) -> anyhow::Result<ExitCode> {
    let mut day = emulator(surroundings)?;
    day.args(["-m", "day", "--tasks", &tasks.to_string(), "--logs"]).arg(surroundings.logs.join("day"));
    day.env("PYTHONPATH", surroundings.workspace.root.join(SOURCES));
    process::replace(day)
}

fn pytest(surroundings: &Surroundings) -> anyhow::Result<Command> {
    let mut tests = emulator(surroundings)?;
    tests.args(["-m", "pytest", "-p", "no:cacheprovider", "-q", "-rs"]);
    // A test that hangs ends the run with the stacks of all threads.
    tests.args(["-o", "faulthandler_timeout=1800", "-o", "faulthandler_exit_on_timeout=true"]);
    tests.args(surroundings.filter.map(|filter| format!("-k={filter}")));
    Ok(tests)
}

/// Installs the emulator's tools, and returns its Python with the variables that name them.
fn emulator(surroundings: &Surroundings) -> anyhow::Result<Command> {
    let workspace = surroundings.workspace;
    let home = workspace.target.join(HOME);
    if let Err(error) = tools::apt(&[("ip", "iproute2")], surroundings.interrupt) {
        println!("   no machine boots: {}", last_line(&error));
    }
    let environment = Environment::open(&home.join("python"), surroundings.interrupt)?;
    // The downloads run in parallel, since each waits for a different server.
    let (installed, provider, packer) = thread::scope(|scope| {
        let provider = scope.spawn(|| provider(surroundings, &home));
        let packer = scope.spawn(|| packer(surroundings, &home));
        (install(surroundings, &environment, &workspace.root.join(SOURCES)), provider.join(), packer.join())
    });
    if installed?.failed > 0 {
        bail!("the emulator's Python packages can't be installed");
    }
    let mut python = environment.command([]);
    python
        .env("MILLGRID_PROGRAMS", workspace.programs())
        .env("PYTHONPYCACHEPREFIX", home.join("bytecode"))
        // Without bytecode each call of the AWS command line takes seconds.
        .env_remove("PYTHONDONTWRITEBYTECODE")
        .env_remove("PYTHONPATH");
    if let Some(path) = environment.python.parent() {
        let others = env::var_os("PATH").unwrap_or_default();
        python.env("PATH", env::join_paths([path.to_owned()].into_iter().chain(env::split_paths(&others)))?);
    }
    python.envs(provider.ok().context("the AWS provider can't be installed")??);
    python.envs(packer.ok().context("packer can't be unpacked")?);
    Ok(python)
}

/// Gets the AWS provider, and returns the variable that names its mirror. Outside CI, it may be missing.
fn provider(surroundings: &Surroundings, home: &Path) -> anyhow::Result<Option<(&'static str, PathBuf)>> {
    let folder = home.join(format!("provider-{PROVIDER_VERSION}"));
    if !folder.exists() && on_path("micromamba").is_none() {
        let missing = "Terraform's AWS provider comes from conda-forge; install `micromamba`";
        ensure!(env::var_os("CI").is_none(), "{missing}");
        println!("   {missing}");
        return Ok(None);
    }
    let folder = made(surroundings, &folder, PROVIDER, &[Path::new(PROVIDER_VERSION)])?;
    Ok(Some(("MILLGRID_TERRAFORM_MIRROR", folder.join("plugins"))))
}

/// Gets packer and the root that it bakes; the variables that name as much of the two as can be had.
fn packer(surroundings: &Surroundings, home: &Path) -> Vec<(&'static str, PathBuf)> {
    let (workspace, mut variables) = (surroundings.workspace, Vec::new());
    let builder = made(surroundings, &home.join("tools"), &unpacking("packer debootstrap"), &[]).and_then(|tools| {
        variables.push(("MILLGRID_PACKER", tools.join("usr/bin/packer")));
        let debian = made(surroundings, &workspace.target.join("xtask/debian-root"), DEBIAN_ROOT, &[&tools])?;
        made(
            surroundings,
            &home.join("builder"),
            BUILDER,
            &[&workspace.root.join("tests/emulated-aws/emulator/builder.sh"), &debian],
        )
    });
    match builder {
        Ok(builder) => variables.push(("MILLGRID_BUILDER", builder)),
        Err(error) => println!("   no machine boots, which needs root and Debian's packages: {}", last_line(&error)),
    }
    variables
}

fn last_line(error: &anyhow::Error) -> String {
    format!("{error:#}").lines().last().unwrap_or_default().to_owned()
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
    if surroundings.filter.is_some() && tally == Tally::default() && output.contains(" deselected in ") {
        return Ok(tally);
    }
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
