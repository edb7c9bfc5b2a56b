//! One build: a copy of the project, and the uv commands that make a virtual environment of it.

use std::{
    env,
    fs::{self, Permissions},
    io::{self, Read, Seek, SeekFrom},
    os::unix::fs::{PermissionsExt, lchown},
    path::{Path, PathBuf},
    time::SystemTime,
};

use bytes::Bytes;
use proto::{limits::ENVIRONMENT_BUILD_MS, v1::Cause};
use tokio::sync::oneshot;
use worker_core::{AttemptError, End, Exit, Key};
use worker_keeper::protocol::Spawn;

use super::{
    Environments, Request, blocking,
    editable::{self, LocalPackages},
    seal::seal,
    store::{BUILD, Draft, VENV},
};
use crate::{
    attempt::{
        cleanup::{STDERR, STDOUT},
        launch::{Launch, last_of_each},
        prepare::{staging, system},
        removal::remove_tree,
    },
    files,
    isolation::{
        task_user::{self, Rights},
        users::homes,
    },
};

const PROJECT: &str = "project";
const UV: &str = "uv";
/// The system's CA certificates on Debian and Alpine, and on Amazon Linux.
const CA_BUNDLES: [&str; 2] = ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];
/// The least memory limit of a build. A task's own limit may be too small to unpack and compile its packages.
const MEMORY_MIB: u64 = 2_048;
/// The end of uv's output that is kept of a failed build. It must be a log that is short enough for a bundle.
const OUTPUT_BYTES: u64 = 32 << 10;

/// A process of a build, which the agent's loop hands to the keeper. It is stopped when the receiver of `done` is dropped.
#[derive(Debug)]
pub struct Step {
    /// The attempt that needs the build.
    pub attempt: Key,
    /// The build's directory.
    pub folder: PathBuf,
    /// The order for the keeper, without its key, session and disk.
    pub spawn: Spawn,
    /// Receives the end of the process.
    pub done: oneshot::Sender<Exit>,
}

pub(super) enum BuildError {
    /// The fault is not in the job's files, and another attempt may succeed.
    Worker(AttemptError),
    /// uv has failed, and would fail again.
    Job { summary: String, output: Vec<u8> },
}

impl From<AttemptError> for BuildError {
    fn from(failure: AttemptError) -> Self {
        Self::Worker(failure)
    }
}

pub(super) struct Build<'a> {
    environments: &'a Environments,
    request: &'a Request<'a>,
    draft: Draft,
    /// The owner's user; 0: the worker's own.
    user: u32,
}

impl<'a> Build<'a> {
    /// Makes a directory with a copy of the project and of the requirements file.
    pub async fn unpack(environments: &'a Environments, request: &'a Request<'a>) -> Result<Self, AttemptError> {
        let Request { task, spec, places, .. } = request;
        let failed = |error| system("make a directory for the Python environment", &error);
        let (draft, user) = (environments.store.begin().map_err(failed)?, request.user());
        let build = Self { environments, request, draft, user };
        let directory = build.project();
        fs::create_dir_all(&directory).map_err(failed)?;
        if let Some(project) = spec.project() {
            let unpacked =
                request.stage.unpack(&directory, project, &places.grounds.grid_prefix, &task.job.owner).await;
            unpacked.map_err(|failure| staging(Cause::StageIn, failure))?;
        }
        if let Some(file) = spec.files.iter().find(|file| file.path == request.wanted.requirements) {
            request.blobs.place(&directory, file).await?;
        }
        Ok(build)
    }

    /// The build's copy of the project.
    pub fn project(&self) -> PathBuf {
        self.root().join(PROJECT)
    }

    /// The directory that the build writes to.
    fn root(&self) -> PathBuf {
        self.draft.folder.join(BUILD)
    }

    /// Runs uv with the variables of `launch`, and seals what it has built.
    pub async fn run(self, launch: &Launch) -> Result<(Draft, LocalPackages), BuildError> {
        let (started, user) = (SystemTime::now(), self.user);
        if user != 0 {
            let folder = self.draft.folder.clone();
            let given = blocking(move || {
                task_user::give(&folder.join(BUILD), user)?;
                lchown(&folder, None, Some(user))?;
                fs::set_permissions(&folder, Permissions::from_mode(0o710))
            });
            given.await.map_err(|error| system("give the build its directory", &error))?;
        }
        let mut program = PathBuf::from(UV);
        for arguments in self.commands() {
            let mut exit = self.step(&program, &arguments, launch).await?;
            if matches!(exit.end, End::CommandNotFound | End::CommandNotExecutable) {
                program = self.copy_uv().await?;
                exit = self.step(&program, &arguments, launch).await?;
            }
            self.check(&exit)?;
        }
        let (root, copy_of_uv) = (self.root(), self.draft.folder.join(UV));
        let finished = blocking(move || {
            let _ = fs::remove_file(copy_of_uv);
            let rights = Rights::of(user)?;
            let packages = editable::redirect(&root.join(VENV), &root.join(PROJECT), started)?;
            drop(rights);
            if packages != LocalPackages::Copied {
                remove_tree(&root.join(PROJECT))?;
            }
            seal(&root, user).map(|()| packages)
        });
        let packages = finished.await.map_err(|error| system("finish the Python environment", &error))?;
        Ok((self.draft, packages))
    }

    /// The arguments of each call of uv.
    fn commands(&self) -> Vec<Vec<String>> {
        let (wanted, venv) = (self.request.wanted, self.root().join(VENV).display().to_string());
        let python = (!wanted.python.is_empty()).then(|| format!("--python={}", wanted.python));
        if wanted.requirements.is_empty() {
            // A lock file that is out of date is an error: workers must not each resolve versions of their own.
            let locked = self.project().join("uv.lock").exists().then(|| "--locked".to_owned());
            return vec![["sync".to_owned()].into_iter().chain(locked).chain(python).collect()];
        }
        let install = [format!("--python={venv}"), format!("--requirement=./{}", wanted.requirements)];
        vec![
            ["venv".to_owned(), venv].into_iter().chain(python).collect(),
            ["pip", "install"].map(str::to_owned).into_iter().chain(install).collect(),
        ]
    }

    /// The task's variables, secrets included, between defaults that they may override and settings that they may not.
    fn variables(&self, launch: &Launch) -> Vec<Bytes> {
        let (root, image) = (self.root(), self.request.image_digest());
        let mut defaults = vec!["UV_COMPILE_BYTECODE=1".to_owned()];
        // Companies add their own authorities to the system's. An image without any needs those that are built into uv.
        let system_root =
            self.request.image.and_then(|image| image.room.sandbox.as_ref()).map_or("", |sandbox| &sandbox.root);
        if CA_BUNDLES.iter().any(|bundle| fs::symlink_metadata(format!("{system_root}{bundle}")).is_ok()) {
            defaults.push("UV_SYSTEM_CERTS=1".to_owned());
        }
        if self.user != 0 {
            // A wheel that was compiled in one image may not run in another.
            let cache = homes::of(&self.environments.state_dir, self.user).join(".cache/uv-builds");
            defaults.push(format!("UV_CACHE_DIR={}/{:.16}-", cache.display(), hex::encode(image)));
        } else if !image.is_empty() {
            defaults.push("UV_NO_CACHE=1".to_owned());
        }
        if self.user != 0 || !image.is_empty() {
            // A downloaded interpreter must last as long as the environment, which the home may not.
            defaults.push(format!("UV_PYTHON_INSTALL_DIR={}/python", root.display()));
        }
        let fixed = [
            format!("UV_PROJECT_ENVIRONMENT={}", root.join(VENV).display()),
            // Hard links to the cache would be sealed with the environment.
            "UV_LINK_MODE=copy".to_owned(),
            "UV_NO_PROGRESS=1".to_owned(),
        ];
        let defaults = defaults.into_iter().map(Bytes::from);
        last_of_each(defaults.chain(launch.env.iter().cloned()).chain(fixed.map(Bytes::from)).collect())
    }

    async fn step(&self, program: &Path, arguments: &[String], launch: &Launch) -> Result<Exit, AttemptError> {
        let text = |path: &Path| path.to_string_lossy().into_owned();
        let plain = || task_user::around(self.user, self.environments.sandbox.as_ref());
        let mut room = self.request.image.map(|image| image.room.clone()).or_else(plain);
        if let Some(sandbox) = room.as_mut().and_then(|room| room.sandbox.as_mut()) {
            sandbox.writable.push(text(&self.root()));
        }
        let (folder, resources) = (self.draft.folder.clone(), launch.resources);
        let spawn = Spawn {
            argv: [text(program)].into_iter().chain(arguments.iter().cloned()).map(Bytes::from).collect(),
            env: self.variables(launch),
            directory: text(&self.project()),
            stdout_path: text(&folder.join(STDOUT)),
            stderr_path: text(&folder.join(STDERR)),
            time_limit_ms: ENVIRONMENT_BUILD_MS,
            memory_mib: if resources.memory_mib == 0 { 0 } else { resources.memory_mib.max(MEMORY_MIB) },
            cpu_milli: resources.cpu_milli.max(1_000),
            room,
            ..Spawn::default()
        };
        let (done, exit) = oneshot::channel();
        // A step that can't be sent drops `done`.
        let _ = self.environments.steps.send(Step { attempt: self.request.task.key, folder, spawn, done });
        exit.await.map_err(|_| system("build the Python environment", &io::Error::other("its keeper is gone")))
    }

    /// Copies the worker's uv into the build's directory, for a task that has none on its own `PATH`, as in most images.
    async fn copy_uv(&self) -> Result<PathBuf, BuildError> {
        let path = env::var_os("PATH").unwrap_or_default();
        let beside = env::current_exe().map(|own| own.with_file_name(UV));
        let Some(uv) = env::split_paths(&path).map(|folder| folder.join(UV)).chain(beside).find(|uv| uv.is_file())
        else {
            let summary = "uv is not installed on this worker; put it on the worker's PATH, or into the job's image";
            return Err(BuildError::Job { summary: summary.to_owned(), output: Vec::new() });
        };
        let copy = self.draft.folder.join(UV);
        let copied = blocking(move || {
            let mut file = files::create(&copy, 0o700)?;
            io::copy(&mut fs::File::open(uv)?, &mut file)?;
            file.set_permissions(Permissions::from_mode(0o555)).map(|()| copy)
        });
        Ok(copied.await.map_err(|error| system("copy uv", &error))?)
    }

    fn check(&self, exit: &Exit) -> Result<(), BuildError> {
        if exit.end == End::ExitCode && exit.exit_code == 0 {
            return Ok(());
        }
        let output = tail(&self.draft.folder.join(STDERR)).unwrap_or_default();
        let summary = match exit.end {
            End::ExitCode => match complaint(&output) {
                // A detail is short, and the path of the build's copy tells the submitter nothing.
                Some(complaint) => complaint.replace(&format!("file://{}", self.project().display()), "."),
                None => format!("uv exited with {}", exit.exit_code),
            },
            End::Signal => format!("uv was killed by signal {} {}", exit.signal, exit.detail),
            End::TimeLimit => format!("uv took more than {} minutes", ENVIRONMENT_BUILD_MS / 60_000),
            End::OutOfMemory => format!("uv ran out of memory; raise `--mem` above {MEMORY_MIB}M"),
            End::CommandNotFound | End::CommandNotExecutable => {
                format!("the worker's uv doesn't run here; install uv in the job's image: {}", exit.detail)
            }
            End::Stopped | End::Expired | End::NotStarted => {
                let why = io::Error::other(format!("uv was stopped or not started {}", exit.detail));
                return Err(system("build the Python environment", &why).into());
            }
        };
        Err(BuildError::Job { summary, output })
    }
}

fn tail(path: &Path) -> io::Result<Vec<u8>> {
    let (mut file, mut tail) = (files::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(OUTPUT_BYTES)))?;
    file.take(OUTPUT_BYTES).read_to_end(&mut tail)?;
    Ok(tail)
}

/// uv's error as one line, without the progress before it.
fn complaint(output: &[u8]) -> Option<String> {
    let output = String::from_utf8_lossy(output);
    let start = ["error:", "×"].iter().filter_map(|mark| output.find(mark).map(|at| at + mark.len())).min()?;
    let words = output[start..].split_whitespace().filter(|word| !word.starts_with(['╰', '├', '│']));
    Some(words.collect::<Vec<_>>().join(" "))
}
