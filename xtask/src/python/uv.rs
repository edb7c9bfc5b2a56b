//! The pinned uv, which resolves, builds and installs all other Python packages.

use std::{
    fmt,
    fs::File,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::Context;

use super::{Environment, newest_interpreter};
use crate::{
    lock::Lock,
    process::{self, Interrupt},
    tools,
    workspace::Workspace,
};

/// The version that workers have, from `packer/requirements.txt`. uv has no dependencies, so it needs no lock file.
const UV: &str = "uv==0.13.15";

/// An installed uv.
pub struct Uv {
    /// The directory with uv and the Python of its environment.
    pub programs: PathBuf,
    /// The repository, which has the locks.
    root: PathBuf,
}

/// The context of an error that shows that this machine lacks Python or PyPI. A test step is skipped for it.
#[derive(Debug)]
pub struct NoPyPi;

impl fmt::Display for NoPyPi {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("it needs Python and PyPI")
    }
}

impl Uv {
    /// Installs uv with pip, unless it is there.
    pub fn install(workspace: &Workspace, interrupt: &Interrupt) -> anyhow::Result<Self> {
        let interpreter = newest_interpreter(interrupt)?;
        let recipe = format!("{}\n{UV}", interpreter.display());

        let directory = tools::cached(workspace.cache("uv"), &recipe, |directory| {
            let mut pip = Environment::open(directory, interrupt)?.command(["-m", "pip"]);
            pip.args(["install", "--quiet", "--disable-pip-version-check", UV]);
            process::output(&mut pip, interrupt)
                .map(drop)
                .context(NoPyPi)
        })?;

        Ok(Self {
            programs: directory.join("bin"),
            root: workspace.root.clone(),
        })
    }

    /// An interpreter for commands that install into no environment.
    pub fn python(&self) -> PathBuf {
        self.programs.join("python")
    }

    /// uv with these arguments. It trusts the system's CAs, as pip does, and never downloads a Python.
    pub fn command<const N: usize>(&self, arguments: [&str; N]) -> Command {
        let mut uv = Command::new(self.programs.join("uv"));
        uv.args(["--system-certs", "--no-python-downloads"])
            .args(arguments);
        uv
    }

    /// Installs the packages of a lock, and removes all others.
    pub fn sync(
        &self,
        environment: &Environment,
        lock: &Lock,
        interrupt: &Interrupt,
    ) -> anyhow::Result<()> {
        let mut sync = self.building(["pip", "sync"], &environment.python)?;
        if lock.compiles_bytecode {
            sync.arg("--compile-bytecode");
        }
        process::output(sync.arg(&lock.path), interrupt).map(drop)
    }

    /// Installs a wheel, or a directory as it is now. Its dependencies must come from the environment's lock.
    pub fn install_package(
        &self,
        environment: &Environment,
        package: &Path,
        interrupt: &Interrupt,
    ) -> anyhow::Result<()> {
        let mut install = self.building(["pip", "install"], &environment.python)?;
        // The code changes while its version stays the same.
        install.args(["--reinstall", "--no-deps", "--compile-bytecode"]);

        let _lock = package.is_dir().then(|| self.lock_sources()).transpose()?;
        process::output(install.arg(package), interrupt).map(drop)
    }

    /// Keeps other steps from building the Python package while the result lives. A build rewrites its generated sources.
    pub fn lock_sources(&self) -> anyhow::Result<File> {
        let script = File::open(self.root.join("python/build_protos.py"))?;
        script.lock()?;
        Ok(script)
    }

    /// The command that builds the wheel of `project` into a directory.
    pub fn build_wheel(&self, project: &Path, into: &Path) -> anyhow::Result<Command> {
        let mut build = self.building(["build", "--wheel"], &self.python())?;
        build
            .args(["--no-create-gitignore", "--out-dir"])
            .args([into, project]);
        Ok(build)
    }

    /// A command that may build packages, for which it uses the locked build backends.
    fn building(&self, subcommand: [&str; 2], python: &Path) -> anyhow::Result<Command> {
        let backends = Lock::read(&self.root, "build")?;

        let mut uv = self.command(subcommand);
        uv.arg("--python")
            .arg(python)
            .arg("--build-constraints")
            .arg(backends.path);
        Ok(uv)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_use_the_uv_that_workers_have() {
        let workers = include_str!("../../../packer/requirements.txt");
        assert!(workers.split_whitespace().any(|word| word == UV));
    }
}
