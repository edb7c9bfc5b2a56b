//! Virtual environments for Python, so that the system's packages stay untouched. `xtask/python/environments.toml`
//! defines their packages.

mod uv;

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, anyhow};

pub use self::uv::{NoPyPi, Uv};
use crate::{
    lock::Lock,
    process::{self, Interrupt},
    tools,
    workspace::Workspace,
};

/// Interpreters that will do, the newest first.
pub const INTERPRETERS: [&str; 5] = [
    "python3.13",
    "python3.12",
    "python3.11",
    "python3.10",
    "python3",
];

/// Prints the interpreter's real path if it can create environments. Debian packages `ensurepip` apart from Python.
const PROBE: &str = "import ensurepip, os, sys, venv
assert sys.version_info >= (3, 10), sys.version
print(os.path.realpath(sys.executable))";

/// A virtual environment.
pub struct Environment {
    /// The environment's interpreter.
    pub python: PathBuf,
}

impl Environment {
    /// The environment of this name, with the newest available Python and exactly the packages of its lock.
    pub fn locked(
        workspace: &Workspace,
        name: &str,
        interrupt: &Interrupt,
    ) -> anyhow::Result<Self> {
        let interpreter = newest_interpreter(interrupt)?;
        Self::locked_in(
            workspace.cache(name),
            &interpreter,
            workspace,
            name,
            interrupt,
        )
    }

    /// Like [`Self::locked`], in any directory. The environment is created again when its lock or interpreter changes.
    pub fn locked_in(
        directory: PathBuf,
        interpreter: &Path,
        workspace: &Workspace,
        name: &str,
        interrupt: &Interrupt,
    ) -> anyhow::Result<Self> {
        let lock = Lock::read(&workspace.root, name)?;
        let recipe = format!(
            "{}\nbytecode: {}\n{}",
            interpreter.display(),
            lock.compiles_bytecode,
            lock.text
        );

        let directory = tools::cached(directory, &recipe, |directory| {
            let mut venv = Command::new(interpreter);
            venv.args(["-m", "venv", "--without-pip"]).arg(directory);
            process::output(&mut venv, interrupt)?;

            Uv::install(workspace, interrupt)?.sync(&Self::at(directory), &lock, interrupt)
        })?;
        Ok(Self::at(&directory))
    }

    /// Like [`Self::locked`], with the Python package of this checkout too.
    pub fn with_package(
        workspace: &Workspace,
        name: &str,
        interrupt: &Interrupt,
    ) -> anyhow::Result<Self> {
        let environment = Self::locked(workspace, name, interrupt)?;
        let package = workspace.root.join("python");

        Uv::install(workspace, interrupt)?.install_package(&environment, &package, interrupt)?;
        Ok(environment)
    }

    /// Opens the environment in `directory`, or creates one that has only pip, as a user would.
    pub fn open(directory: &Path, interrupt: &Interrupt) -> anyhow::Result<Self> {
        let mut venv = Command::new(newest_interpreter(interrupt)?);
        process::output(venv.args(["-m", "venv"]).arg(directory), interrupt)?;
        Ok(Self::at(directory))
    }

    /// The environment that exists in `directory`.
    pub fn at(directory: &Path) -> Self {
        Self {
            python: directory.join("bin/python"),
        }
    }

    /// The environment's interpreter with these arguments.
    pub fn command<const N: usize>(&self, arguments: [&str; N]) -> Command {
        let mut command = Command::new(&self.python);
        command.args(arguments);
        command
    }
}

/// The first of [`INTERPRETERS`] that can create environments.
pub fn newest_interpreter(interrupt: &Interrupt) -> anyhow::Result<PathBuf> {
    let mut failures = String::new();
    for name in INTERPRETERS {
        match find_interpreter(name, interrupt) {
            Ok(interpreter) => return Ok(interpreter),
            Err(error) => failures += &format!("\n{name}: {error}"),
        }
    }

    interrupt.check()?;
    let error = anyhow!(
        "no Python from 3.10 on can make an environment; install python3 with venv and pip{failures}"
    );
    Err(error.context(NoPyPi))
}

/// The real path of one of [`INTERPRETERS`]. Fails if it is not on the PATH, or can't create environments.
pub fn find_interpreter(name: &str, interrupt: &Interrupt) -> anyhow::Result<PathBuf> {
    let mut probe = Command::new(on_path(name).context("not on the PATH")?);
    probe.args(["-c", PROBE]);

    // pyenv's shims start a version only if it is selected.
    let version = name.trim_start_matches("python");
    if version.contains('.') {
        probe.env("PYENV_VERSION", version);
    }

    let path = process::output(&mut probe, interrupt)?;
    Ok(PathBuf::from(path.trim_end()))
}

/// Finds a program on the PATH.
pub fn on_path(name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH")?;
    env::split_paths(&path)
        .map(|folder| folder.join(name))
        .find(|file| file.is_file())
}
