//! Virtual environments for Python, so that the system's packages stay untouched.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use anyhow::{Context, bail};

use crate::{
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
        bail!(
            "no Python from 3.10 on can make an environment; install python3 with venv and pip{tried}"
        );
    }

    /// Opens the environment in `folder`, or creates it with `interpreter`; `None` if that is needed and not on the
    /// PATH.
    pub fn of(
        folder: &Path,
        interpreter: &str,
        interrupt: &Interrupt,
    ) -> anyhow::Result<Option<Self>> {
        let python = folder.join("bin/python");
        if python.exists() && folder.join("bin/pip").exists() {
            return Ok(Some(Self { python }));
        }
        let Some(program) = on_path(interpreter) else {
            return Ok(None);
        };
        // A partial environment from an earlier try would be taken for complete.
        if folder.exists() {
            fs::remove_dir_all(folder)
                .with_context(|| format!("can't remove {}", folder.display()))?;
        }
        let mut venv = Command::new(program);
        venv.args([
            "-c",
            "import sys, venv; assert sys.version_info >= (3, 10), sys.version; venv.main()",
        ]);
        // pyenv's shims start a version only if it is selected.
        if let Some(version) = interpreter
            .strip_prefix("python")
            .filter(|version| version.contains('.'))
        {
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
        let environment = Self::open(&workspace.cache(name), interrupt)?;
        if !requirements.is_empty() {
            process::output(environment.pip(["install"]).args(requirements), interrupt)?;
        }
        environment.install_package(&workspace.root.join("python"), "[s3]", interrupt)?;
        Ok(environment)
    }

    /// An environment with the packages of `requirements`, the text of a requirements file, and no others.
    pub fn with_requirements(
        workspace: &Workspace,
        name: &str,
        requirements: &str,
        interrupt: &Interrupt,
    ) -> anyhow::Result<Self> {
        let directory = cached(workspace.cache(name), requirements, |directory| {
            let environment = Self::open(directory, interrupt)?;
            let file = directory.join("requirements.txt");
            fs::write(&file, requirements)?;
            process::output(
                environment.pip(["install", "--requirement"]).arg(file),
                interrupt,
            )
            .map(drop)
        })?;
        Ok(Self {
            python: directory.join("bin/python"),
        })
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

    /// Installs a wheel or a directory as it is now, with `extras` such as `[s3]`.
    pub fn install_package(
        &self,
        package: &Path,
        extras: &str,
        interrupt: &Interrupt,
    ) -> anyhow::Result<()> {
        // pip takes a package of the same version for the same package.
        process::output(
            self.pip(["install", "--force-reinstall", "--no-deps"])
                .arg(package),
            interrupt,
        )?;
        process::output(
            self.pip(["install"])
                .arg(format!("{}{extras}", package.display())),
            interrupt,
        )
        .map(drop)
    }
}

/// [`tools::cached`] for an environment, which is also made again when its interpreter has been uninstalled.
pub fn cached(
    directory: PathBuf,
    recipe: &str,
    fill: impl FnOnce(&Path) -> anyhow::Result<()>,
) -> anyhow::Result<PathBuf> {
    let python = directory.join("bin/python");
    if python.is_symlink() && !python.exists() {
        fs::remove_dir_all(&directory)
            .with_context(|| format!("can't remove {}", directory.display()))?;
    }
    tools::cached(directory, recipe, fill)
}

/// `cargo xtask aws-smoke`: `terraform/smoke.py`, with what it needs.
pub fn aws_smoke(
    workspace: &Workspace,
    interrupt: &Interrupt,
    arguments: &[String],
) -> anyhow::Result<ExitCode> {
    let environment =
        Environment::with_requirements(workspace, "aws-smoke", "boto3>=1.42", interrupt)?;
    let mut smoke = environment.command([]);
    smoke
        .arg(workspace.root.join("terraform/smoke.py"))
        .args(arguments);
    process::replace(smoke)
}

/// Finds a program on the PATH.
pub fn on_path(name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH")?;
    env::split_paths(&path)
        .map(|folder| folder.join(name))
        .find(|file| file.is_file())
}
