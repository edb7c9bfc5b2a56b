//! Compiles a shipped project once for all tasks of an environment.
//!
//! The compiler is a [build](super::build) with the environment's interpreter, on a fresh copy of the project. It loads
//! no code of the project or of its packages, and nothing that a task has written is ever used.

use std::{fs::Metadata, path::PathBuf, time::Duration};

use blake3::Hash;
use tokio::time::timeout;
use worker_core::AttemptError;

use super::{Environment, Environments, MAX_REQUESTS, Request, build::Build, lock};
use crate::{failure::system, launch::Launch, layout::WORK, outage::progress};

const SCRIPT: &str = include_str!("compile_project.py");
/// The task that compiles, counted from 1 among those that find no bytecode. A project that is run once or twice isn't
/// worth the wait.
const COMPILING_TASK: u32 = 3;
/// The number of tasks after which a compilation that failed or was cancelled is tried again.
const RETRY_INTERVAL: u32 = 256;
/// The largest project that is compiled. The compiler needs a copy of its own, and larger projects are mostly data.
const MAX_PROJECT_BYTES: u64 = 256 << 20;
/// The longest that the compiling task is delayed.
const TIMEOUT: Duration = Duration::from_secs(10);

impl Environment {
    fn python(&self) -> PathBuf {
        self.prefix().join("bin/python")
    }
}

impl Environments {
    /// Puts the bytecode of the attempt's project into its working directory, and returns the metadata of the new files.
    /// Bytecode only saves time, so a failure leaves the task to compile its own.
    pub async fn provide_bytecode(
        &self,
        request: Request<'_>,
        environment: &Environment,
        launch: &Launch,
    ) -> Vec<Metadata> {
        let Some(project) = request.project() else {
            return Vec::new();
        };
        let is_unwanted = launch
            .variable("PYTHONDONTWRITEBYTECODE")
            .is_some_and(|value| !value.is_empty());
        let has_python = environment.python().symlink_metadata().is_ok();
        if is_unwanted || !has_python || project.size > MAX_PROJECT_BYTES {
            return Vec::new();
        }

        // An environment has one owner, one image and one interpreter.
        let key = blake3::hash(&[&project.hash[..], environment.name().as_bytes()].concat());
        let mut bytecode = request.stage.cached_bytecode(key).await;

        if bytecode.is_none() && self.is_due_to_compile(key) {
            let attempt = request.task.key;
            let compiling = Box::pin(self.compile(&request, environment, launch, key));
            match timeout(TIMEOUT, compiling).await {
                Ok(Ok(())) => tracing::info!(%attempt, "compiled a project"),
                Ok(Err(error)) => tracing::info!(%attempt, "{}", error.detail),
                Err(_) => tracing::info!(%attempt, "gave up compiling a project"),
            }
            bytecode = request.stage.cached_bytecode(key).await;
        }

        let Some(bytecode) = bytecode else {
            return Vec::new();
        };
        let work = request.paths.directory.join(WORK);
        bytecode.place(work, request.user()).await
    }

    /// Counts a task that has found no bytecode. The other tasks don't wait for the one that compiles.
    fn is_due_to_compile(&self, key: Hash) -> bool {
        let mut uncompiled = lock(&self.uncompiled);
        if uncompiled.len() > MAX_REQUESTS {
            uncompiled.clear();
        }

        let tasks = uncompiled.entry(key).or_default();
        *tasks = (*tasks + 1) % RETRY_INTERVAL;
        *tasks == COMPILING_TASK
    }

    async fn compile(
        &self,
        request: &Request<'_>,
        environment: &Environment,
        launch: &Launch,
        key: Hash,
    ) -> Result<(), AttemptError> {
        progress::doing("compiles its project");

        // These options keep the project, `site-packages` and its hooks out of the interpreter. The job's variables stay
        // out too, because other jobs get the result.
        let python = environment.python();
        let arguments = ["-I", "-S", "-B", "-c", SCRIPT].map(str::to_owned);
        let launch = Launch {
            env: Vec::new(),
            ..launch.clone()
        };

        let build = Build::unpack(self, request).await?;
        let output = build.compile(&python, &arguments, &launch).await?;
        let kept = request.stage.keep_bytecode(key, output).await;
        kept.map_err(|error| system("keep the project's bytecode", &error))
    }
}
