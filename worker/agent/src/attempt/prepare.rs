//! The preparation of an attempt: directory, script, scratch, files and inputs.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use proto::{
    archives::PROJECT_PATH,
    v1::{Cause, Output, ResultQuota},
};
use rustix::fs::{AtFlags, unlinkat};
use worker_core::{AttemptError, Key, Task};

use crate::{
    attempt::{
        cleanup::{SCRIPT, Sweeper, WORK},
        fork_server::ForkServer,
        job_outputs,
        launch::{GrantError, Launch, Plan, Values},
    },
    environment::{Environment, Environments, Request},
    files,
    image::Pulled,
    isolation::task_user::TaskUser,
    node::Place,
    session::{blobs::Blobs, connection::Coordinators, session_record::SessionRecord},
    stage::{Stage, StageFailure},
};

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
    plan.spec().inputs.is_empty()
        && !plan.spec().wants_reuse()
        && plan.spec().files.is_empty()
        && plan.spec().archives.is_empty()
        && plan.spec().python_environment.is_none()
        && plan.spec().image.is_none()
        && plan.spec().secrets.is_empty()
        && plan.spec().checkpoint.is_none()
        && plan.spec().nodes == 0
}

impl AttemptPaths {
    /// Gives the task what was made for it, once that is complete.
    fn hand_over(&self, task: &Task) -> Result<(), AttemptError> {
        let scratch = (task.resources.scratch_gib > 0).then_some(self.scratch.as_path());
        let done = self.task_user.as_ref().map_or(Ok(()), |task_user| {
            task_user.hand_over(&self.directory, scratch)
        });
        done.map_err(|error| system("give the task its directory", &error))
    }
}

/// Makes the directory and the script, and says how to start the task.
pub fn make(
    task: &Task,
    plan: &Plan,
    paths: &AttemptPaths,
    sweeper: &Sweeper,
) -> Result<Ready, AttemptError> {
    let values = Values::new(task)?;
    let work = paths.directory.join(WORK);
    let is_bare =
        is_plain(plan) && plan.spec().script.is_empty() && task.resources.scratch_gib == 0;
    let heir = paths
        .task_user
        .as_ref()
        .filter(|_| is_bare && sweeper.inherit(&paths.directory));
    let made = heir.map_or_else(
        || sweeper.make(&paths.directory),
        |task_user| task_user.pass_on(&paths.directory),
    );
    made.map_err(|error| system("make the task's directory", &error))?;
    let scratch = if task.resources.scratch_gib > 0 {
        fs::create_dir_all(&paths.scratch)
            .map_err(|error| system("make the task's scratch directory", &error))?;
        paths.scratch.as_path()
    } else {
        work.as_path()
    };
    let script = match plan.spec().script.is_empty() {
        true => None,
        false => {
            let path = paths.directory.join(SCRIPT);
            files::write(&path, &plan.spec().script, 0o700)
                .map_err(|error| system("write the script", &error))?;
            Some(path)
        }
    };
    let launch = plan.launch(
        &values,
        &work,
        scratch,
        script.as_deref(),
        paths.task_user.as_ref(),
    )?;
    if is_plain(plan) && heir.is_none() {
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

/// Brings what comes from elsewhere into the directory: the project, local files, other archives, inputs and the checkpoint,
/// each over those before it. The files of its fork server go into the state directory.
pub async fn fetch(
    task: &Task,
    plan: &Plan,
    paths: &AttemptPaths,
    stage: &Stage,
    blobs: &Blobs,
    grid: &Arc<Coordinators>,
    server: Option<(&ForkServer, &Path)>,
) -> Result<(), AttemptError> {
    let work = paths.directory.join(WORK);
    if let Some((server, state_dir)) = server {
        server.settle(state_dir, blobs).await?;
    }
    let grid_prefix = &paths.session_record.grid_prefix;
    let owner = &task.job.owner;
    if let Some(project) = plan.spec().project() {
        stage
            .unpack(&work, project, grid_prefix, owner)
            .await
            .map_err(|failure| staging(Cause::StageIn, failure))?;
    }
    for file in &plan.spec().files {
        if !plan.spec().archives.is_empty() {
            make_way(&work, &file.path);
        }
        if !server.is_some_and(|(server, state_dir)| server.share(state_dir, &work, file)) {
            blobs.place(&work, file).await?;
        }
    }
    for archive in plan
        .spec()
        .archives
        .iter()
        .filter(|archive| archive.path != PROJECT_PATH)
    {
        stage
            .unpack(&work, archive, grid_prefix, owner)
            .await
            .map_err(|failure| staging(Cause::StageIn, failure))?;
    }
    let inputs =
        job_outputs::resolve(grid, stage, task.key, plan.inputs(&Values::new(task)?)?).await?;
    if !inputs.is_empty() {
        let stage = stage.for_owner(grid, &paths.session_record, task.key).await;
        let stage = stage.map_err(|failure| staging(Cause::StageIn, failure))?;
        let staged = stage.stage_in(&work, &inputs, grid_prefix, owner).await;
        staged.map_err(|failure| staging(Cause::StageIn, failure))?;
    }
    if let Some(checkpoint) = &plan.spec().checkpoint {
        // All nodes get the checkpoint of node 0, since their own could be of different steps.
        let key = if plan.is_later_node(task.key) {
            Key {
                ordinal: 0,
                ..task.key
            }
        } else {
            task.key
        };
        let restored = stage
            .checkpoints(&paths.session_record, key)
            .restore(&work, &checkpoint.path)
            .await;
        restored.map_err(|failure| staging(Cause::StageIn, failure))?;
    }
    let is_small =
        inputs.is_empty() && plan.spec().archives.is_empty() && plan.spec().checkpoint.is_none();
    if is_small || paths.task_user.is_none() {
        return paths.hand_over(task);
    }
    // Inputs may be any number of files, so their owner is changed on a blocking thread.
    let paths = paths.clone();
    let task = task.clone();
    let handed_over = tokio::task::spawn_blocking(move || paths.hand_over(&task)).await;
    handed_over
        .map_err(|stopped| system("give the task its directory", &io::Error::other(stopped)))?
}

/// Removes the project's own file or link at a path, if there is one. What can't be removed fails the write that follows.
pub fn make_way(work: &Path, path: &str) {
    let path = work.join(path);
    if let Some((Ok(parent), name)) = path.parent().map(files::directory).zip(path.file_name()) {
        let _ = unlinkat(parent, name, AtFlags::empty());
    }
}

/// Puts the attempt into its Python environment, if its job has one. Call it last: a build needs the image and the secrets.
pub async fn environment(
    task: &Task,
    plan: &Plan,
    paths: &AttemptPaths,
    stage: &Stage,
    blobs: &Blobs,
    environments: &Environments,
    ready: &mut Ready,
) -> Result<(), AttemptError> {
    let spec = plan.spec();
    let image = ready.image.as_deref();
    let Some(wanted) = &crate::environment::wanted(spec) else {
        return Ok(());
    };
    let request = Request {
        task,
        spec,
        wanted,
        paths,
        image,
        stage,
        blobs,
    };
    ready.environment = Some(Box::pin(environments.provide(request, &mut ready.launch)).await?);
    Ok(())
}

/// A failure of staging as the cause of an attempt's end.
pub fn staging(cause: Cause, failure: StageFailure) -> AttemptError {
    AttemptError {
        cause,
        detail: failure.detail,
        retryable: failure.retryable,
    }
}

/// A retryable failure of this machine; another worker may do better.
pub fn system(what: &str, error: &io::Error) -> AttemptError {
    AttemptError {
        cause: Cause::StageIn,
        detail: format!("the worker can't {what}: {error}"),
        retryable: true,
    }
}
