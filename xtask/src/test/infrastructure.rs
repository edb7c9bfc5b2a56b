//! Terraform, the machine image and `millgrid aws` on the emulated AWS of `tests/emulated-aws`.

use std::{
    env, fs,
    path::PathBuf,
    process::{Command, ExitCode},
};

use super::{StepContext, Tally, pytest, schedule::both};
use crate::{
    process,
    python::{self, Environment},
    tools,
};

/// The emulator and its tests, below the repository.
const SOURCES: &str = "tests/emulated-aws";

/// The Debian packages that emulated machines need.
pub const PACKAGES: &[(&str, &str)] = &[("ip", "iproute2"), ("pgrep", "procps")];

/// Packages of conda-forge. The provider's `plugins` directory is a filesystem mirror.
const TERRAFORM: &str = "--no-deps terraform=1.11.2 terraform-provider-aws=6.46.0";

/// The Python package in `$3`, installed by the uv of `$1` for the Python of the root `$2`, which workers have too.
const CLIENT: &str = r#""$1" -m uv venv --quiet --relocatable --python "$2/usr/bin/python3" .
"$1" -m uv pip install --quiet --native-tls --python bin/python "$3""#;

/// The root that stands for Amazon Linux, by the script `$1` from the Debian in `$2`.
const BUILDER: &str = r#"unshare --mount --pid --kill-child bash "$1" "$2" >&2"#;

/// Options of pytest. A test that hangs ends the run with the stacks of all threads. The tests with machines begin first,
/// since they take longest.
const OPTIONS: &[&str] = &[
    "-q",
    "-o",
    "faulthandler_timeout=1800",
    "-o",
    "faulthandler_exit_on_timeout=true",
    "--dist=loadfile",
    "--no-loadscope-reorder",
    "--max-worker-restart=0",
    "stories",
    "offline",
];

/// Installs what the tests need below the target directory, and runs those for CI.
pub fn run(surroundings: &StepContext) -> anyhow::Result<Tally> {
    pytest::run(
        surroundings,
        &mut emulator(surroundings)?,
        &[OPTIONS, &["-n", "3"]].concat(),
    )
}

/// Runs the tests that are marked `soak`.
pub fn soak(surroundings: &StepContext) -> anyhow::Result<Tally> {
    let mut python = emulator(surroundings)?;
    let client = tempfile::tempdir_in(surroundings.logs)?;
    if let Ok(builder) = builder(surroundings) {
        let package = surroundings.workspace.root.join("python");
        tools::script(
            client.path(),
            CLIENT,
            &[python.get_program().as_ref(), &builder, &package],
            surroundings.interrupt,
        )?;
        python.env("MILLGRID_CLIENT_PYTHON", client.path().join("bin/python"));
    }
    pytest::run(
        surroundings,
        &mut python,
        &[OPTIONS, &["-n", "2", "-m", "soak"]].concat(),
    )
}

/// Installs what the emulated day needs, and gives this process over to it.
pub fn day(surroundings: &StepContext, tasks: u32) -> anyhow::Result<ExitCode> {
    tools::apt(PACKAGES, surroundings.interrupt)?;
    let mut day = emulator(surroundings)?;
    day.args(["-m", "day", "--tasks", &tasks.to_string(), "--logs"])
        .arg(surroundings.logs);
    day.env("PYTHONPATH", surroundings.workspace.root.join(SOURCES));
    day.env("MILLGRID_PROGRAMS", surroundings.workspace.programs());
    process::replace(day)
}

/// Installs the emulator's tools, and returns its Python with the variables that name them.
fn emulator(surroundings: &StepContext) -> anyhow::Result<Command> {
    let StepContext {
        workspace,
        interrupt,
        ..
    } = surroundings;
    let ((environment, terraform), (packer, builder)) = both(
        || {
            (
                environment(surroundings),
                tools::conda(workspace, "terraform", TERRAFORM, interrupt),
            )
        },
        || {
            (
                tools::unpack(workspace, "packer", interrupt),
                builder(surroundings),
            )
        },
    );
    let environment = environment?;
    let terraform = surroundings.optional(terraform);
    let programs = [&environment]
        .into_iter()
        .chain(&terraform)
        .map(|prefix| prefix.join("bin"));
    let mut python = Command::new(environment.join("bin/python"));
    python
        .current_dir(workspace.root.join(SOURCES))
        .env(
            "PATH",
            env::join_paths(
                programs.chain(env::split_paths(&env::var_os("PATH").unwrap_or_default())),
            )?,
        )
        .env("PYTHONPYCACHEPREFIX", environment.join("bytecode"))
        // Without bytecode each call of the AWS command line takes seconds.
        .env_remove("PYTHONDONTWRITEBYTECODE")
        .envs(terraform.map(|prefix| ("MILLGRID_TERRAFORM_MIRROR", prefix.join("plugins"))))
        .envs(
            surroundings
                .optional(packer)
                .map(|root| ("MILLGRID_PACKER", root.join("usr/bin/packer"))),
        )
        .envs(
            surroundings
                .optional(builder)
                .map(|root| ("MILLGRID_BUILDER", root)),
        );
    Ok(python)
}

/// The root file system from which emulated machines boot.
fn builder(
    StepContext {
        workspace,
        interrupt,
        ..
    }: &StepContext,
) -> anyhow::Result<PathBuf> {
    let debian = tools::debian_root(workspace, interrupt)?;
    let script = workspace.root.join(SOURCES).join("emulator/builder.sh");
    tools::cached(
        workspace.cache("builder"),
        &(fs::read_to_string(&script)? + tools::DEBOOTSTRAP),
        |directory| tools::script(directory, BUILDER, &[&script, &debian], interrupt),
    )
}

/// The directory of the tests' Python environment. Its 300 MB take pip minutes, and uv seconds.
pub(super) fn environment(
    StepContext {
        workspace,
        interrupt,
        ..
    }: &StepContext,
) -> anyhow::Result<PathBuf> {
    let [requirements, overrides] =
        ["requirements.txt", "overrides.txt"].map(|name| workspace.root.join(SOURCES).join(name));
    let recipe = fs::read_to_string(&requirements)? + &fs::read_to_string(&overrides)?;
    python::cached(workspace.cache("emulator"), &recipe, |directory| {
        let environment = Environment::open(directory, interrupt)?;
        process::output(&mut environment.pip(["install", "uv==0.9.17"]), interrupt)?;
        let mut install = environment.command([
            "-m",
            "uv",
            "pip",
            "install",
            "--quiet",
            "--native-tls",
            "--python",
        ]);
        install
            .arg(&environment.python)
            .arg("--requirement")
            .arg(&requirements)
            .arg("--overrides")
            .arg(&overrides);
        process::output(&mut install, interrupt).map(drop)
    })
}
