//! The preparation of an attempt: directory, script and scratch. [`super::fetch`] adds what comes from elsewhere.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use proto::v1::{Cause, Output, ResultQuota};
use rustix::fs::{AtFlags, unlinkat};
use worker_core::{AttemptError, Task};

use crate::{
    attempt::{
        cleanup::{SCRIPT, Sweeper, WORK},
        launch::{GrantError, Launch, Plan, Values},
    },
    environment::Environment,
    files,
    image::Pulled,
    isolation::task_user::TaskUser,
    node::Place,
    session::session_record::SessionRecord,
    stage::StageFailure,
};

const SCRIPT_MODE: u32 = 0o700;

/// The locations of an attempt's files.
#[derive(Debug, Clone)]
pub struct AttemptPaths {
    /// `STATE_DIR/tasks/JOB.ORDINAL.ATTEMPT`.
    pub directory: PathBuf,
    /// The attempt's scratch directory, should it ask for one.
    pub scratch: PathBuf,
    /// The location of the grid's own S3 objects, which no attempt may access.
    pub session_record: SessionRecord,
    /// The attempt's user and home, if it doesn't run as the worker.
    pub task_user: Option<TaskUser>,
}

/// A prepared attempt.
#[derive(Debug)]
pub struct Ready {
    /// The parameters of the attempt's start.
    pub launch: Launch,
    /// The attempt's image, if its job has one.
    pub image: Option<Box<Pulled>>,
    /// The attempt's Python environment, if its job has one.
    pub environment: Option<Arc<Environment>>,
    /// The attempt's place in the network, if it is a node of a multi-node job.
    pub place: Option<Box<Place>>,
    /// The attempt's outputs, with their placeholders replaced.
    pub outputs: Vec<Output>,
    /// See [`Plan::former_prefixes`].
    pub former: Vec<String>,
    /// The key under which the attempt's outputs are to be recorded for reuse; empty: they aren't.
    pub reuse_key: Bytes,
    /// For a job with `reuse`: why the task runs.
    /// It travels with the manifest, so it doesn't use up the job's budget for the details of failures.
    pub not_reused: String,
    /// The owner's quota before the start, if the attempt's end needs it.
    pub quota: Option<ResultQuota>,
}

impl From<GrantError> for AttemptError {
    fn from(malformed: GrantError) -> Self {
        Self {
            cause: Cause::StageIn,
            detail: malformed.to_string(),
            retryable: false,
        }
    }
}

/// Whether a task needs nothing but [`make`], which is quick enough to be done at once.
pub fn is_plain(plan: &Plan) -> bool {
    let spec = plan.spec();
    spec.inputs.is_empty()
        && !spec.wants_reuse()
        && spec.files.is_empty()
        && spec.archives.is_empty()
        && spec.python_environment.is_none()
        && spec.image.is_none()
        && spec.secrets.is_empty()
        && spec.checkpoint.is_none()
        && spec.nodes == 0
}

impl AttemptPaths {
    /// Gives the task what was made for it, once that is complete.
    pub(super) fn hand_over(&self, task: &Task) -> Result<(), AttemptError> {
        let Some(task_user) = &self.task_user else {
            return Ok(());
        };

        let has_scratch = task.resources.scratch_gib > 0;
        let scratch = has_scratch.then_some(self.scratch.as_path());
        task_user
            .hand_over(&self.directory, scratch)
            .map_err(|error| system("give the task its directory", &error))
    }
}

/// Makes the directories and the script, and says how to start the task. A [plain](is_plain) task owns its directory
/// afterwards.
pub fn make(
    task: &Task,
    plan: &Plan,
    paths: &AttemptPaths,
    sweeper: &Sweeper,
) -> Result<Ready, AttemptError> {
    let values = Values::new(task)?;
    let work = paths.directory.join(WORK);
    let has_script = !plan.spec().script.is_empty();
    let has_scratch = task.resources.scratch_gib > 0;

    let stays_empty = is_plain(plan) && !has_script && !has_scratch;
    let owner = make_directory(paths, stays_empty, sweeper)
        .map_err(|error| system("make the task's directory", &error))?;

    let scratch = if has_scratch {
        fs::create_dir_all(&paths.scratch)
            .map_err(|error| system("make the task's scratch directory", &error))?;
        paths.scratch.as_path()
    } else {
        work.as_path()
    };

    let script = if has_script {
        let path = paths.directory.join(SCRIPT);
        files::write(&path, &plan.spec().script, SCRIPT_MODE)
            .map_err(|error| system("write the script", &error))?;
        Some(path)
    } else {
        None
    };

    let launch = plan.launch(
        &values,
        &work,
        scratch,
        script.as_deref(),
        paths.task_user.as_ref(),
    )?;
    if is_plain(plan) && owner == DirectoryOwner::Worker {
        paths.hand_over(task)?;
    }

    Ok(Ready {
        launch,
        image: None,
        environment: None,
        place: None,
        outputs: plan.outputs(&values)?,
        former: plan.former_prefixes(task)?,
        reuse_key: Bytes::new(),
        not_reused: String::new(),
        quota: None,
    })
}

#[derive(PartialEq, Eq)]
enum DirectoryOwner {
    Worker,
    TaskUser,
}

/// Makes the attempt's directory. If the agent writes nothing into it, it may be one that a task of the same job has
/// left, which passes straight to the new user.
fn make_directory(
    paths: &AttemptPaths,
    stays_empty: bool,
    sweeper: &Sweeper,
) -> io::Result<DirectoryOwner> {
    if let Some(task_user) = &paths.task_user
        && stays_empty
        && sweeper.inherit(&paths.directory)
    {
        task_user.pass_on(&paths.directory)?;
        return Ok(DirectoryOwner::TaskUser);
    }

    sweeper.make(&paths.directory)?;
    Ok(DirectoryOwner::Worker)
}

/// Removes the project's own file or link at a path, if there is one. What can't be removed fails the write that follows.
pub fn make_way(work: &Path, path: &str) {
    let full_path = work.join(path);
    if let Some(parent) = full_path.parent()
        && let Some(name) = full_path.file_name()
        && let Ok(directory) = files::directory(parent)
    {
        let _ = unlinkat(directory, name, AtFlags::empty());
    }
}

/// A failure of staging as the cause of an attempt's end.
pub fn staging(cause: Cause, failure: StageFailure) -> AttemptError {
    AttemptError {
        cause,
        detail: failure.detail,
        retryable: failure.retryable,
    }
}

/// A failure to fetch something as the cause of an attempt's end.
pub fn stage_in_error(failure: StageFailure) -> AttemptError {
    staging(Cause::StageIn, failure)
}

/// A retryable failure of this machine; another worker may do better.
pub fn system(what: &str, error: &io::Error) -> AttemptError {
    AttemptError {
        cause: Cause::StageIn,
        detail: format!("the worker can't {what}: {error}"),
        retryable: true,
    }
}
