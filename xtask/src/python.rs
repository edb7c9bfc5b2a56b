//! Virtual environments for Python, so that the system's packages stay untouched.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use anyhow::{Context, bail};

use crate::{
    process::{self, Interrupt},
    workspace::Workspace,
};

/// Interpreters that will do, the newest first.
pub const INTERPRETERS: [&str; 5] = ["python3.13", "python3.12", "python3.11", "python3.10", "python3"];

/// An environment with pip.
pub struct Environment {
    /// The environment's interpreter.
    pub python: PathBuf,
}

impl Environment {
    /// Opens the environment in `folder`, or creates it with the newest available Python.
    pub fn open(folder: &Path, interrupt: &Interrupt) -> anyhow::Result<Self> {
        let mut tried = String::new();
        for name in INTERPRETERS {
            match Self::of(folder, name, interrupt) {
                Ok(Some(environment)) => return Ok(environment),
                Ok(None) => {}
                Err(error) => tried = format!("{tried}\n{name}: {error}"),
            }
        }
        bail!("no Python from 3.10 on can make an environment; install python3 with venv and pip{tried}");
    }

    /// Opens the environment in `folder`, or creates it with `interpreter`; `None` if that is needed and not on the
    /// PATH.
    pub fn of(folder: &Path, interpreter: &str, interrupt: &Interrupt) -> anyhow::Result<Option<Self>> {
        let python = folder.join("bin/python");
        if python.exists() {
            return Ok(Some(Self { python }));
        }
        let Some(program) = on_path(interpreter) else { return Ok(None) };
        // A partial environment from an earlier try would be taken for complete.
        if folder.exists() {
            fs::remove_dir_all(folder).with_context(|| format!("can't remove {}", folder.display()))?;
        }
        let mut venv = Command::new(program);
        venv.args(["-c", "import sys, venv; assert sys.version_info >= (3, 10), sys.version; venv.main()"]);
        // pyenv's shims start a version only if it is selected.
        if let Some(version) = interpreter.strip_prefix("python").filter(|version| version.contains('.')) {
            venv.env("PYENV_VERSION", version);
        }
        let captured = process::capture(venv.arg(folder), interrupt)?;
        if captured.code != Some(0) {
            bail!("{}", captured.stderr.trim());
        }
        Ok(Some(Self { python }))
    }

    /// Like [`Self::open`] in a folder of this name, with the Python package of this checkout and these requirements.
    pub fn with_package(
        workspace: &Workspace,
        name: &str,
        requirements: &[&str],
        interrupt: &Interrupt,
    ) -> anyhow::Result<Self> {
        let (environment, package) =
            (Self::open(&workspace.target.join("xtask").join(name), interrupt)?, workspace.root.join("python"));
        let mut needs = environment.pip(["install"]);
        needs.args(requirements).arg(format!("{}[s3]", package.display()));
        for mut install in [needs, environment.reinstall(&package)] {
            process::output(&mut install, interrupt).context("pip can't install the packages")?;
        }
        Ok(environment)
    }

    /// The environment's interpreter with these arguments.
    pub fn command<const N: usize>(&self, arguments: [&str; N]) -> Command {
        let mut command = Command::new(&self.python);
        command.args(arguments);
        command
    }

    /// The environment's pip, which says only what went wrong.
    pub fn pip<const N: usize>(&self, arguments: [&str; N]) -> Command {
        let mut pip = self.command(["-m", "pip", "--quiet", "--disable-pip-version-check"]);
        pip.args(arguments);
        pip
    }

    /// Takes a package from its folder as it is now.
    pub fn reinstall(&self, package: &Path) -> Command {
        // pip takes a package of the same version for the same package.
        let mut install = self.pip(["install", "--force-reinstall", "--no-deps"]);
        install.arg(package);
        install
    }
}

/// `cargo xtask aws-smoke`: `terraform/smoke.py`, with what it needs.
pub fn aws_smoke(workspace: &Workspace, interrupt: &Interrupt, arguments: &[String]) -> anyhow::Result<ExitCode> {
    let environment = Environment::open(&workspace.target.join("xtask/aws-smoke"), interrupt)?;
    if !process::run(&mut environment.pip(["install", "boto3>=1.42"]), interrupt)? {
        bail!("pip can't install boto3");
    }
    let mut smoke = environment.command([]);
    smoke.arg(workspace.root.join("terraform/smoke.py")).args(arguments);
    process::replace(smoke)
}

/// Finds a program on the PATH.
pub fn on_path(name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH")?;
    env::split_paths(&path).map(|folder| folder.join(name)).find(|file| file.is_file())
}
