//! The part of an attempt's preparation that waits for others: files, inputs, secrets, image and Python environment.

use std::{
    io, mem,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use futures::future::try_join;
use proto::{
    archives::PROJECT_PATH,
    v1::{Cause, Input},
};
use tokio::sync::mpsc;
use worker_core::{AttemptError, Key, Task};

use crate::{
    attempt::{
        cleanup::WORK,
        fork_server::ForkServer,
        inputs::TaskInputs,
        job_outputs,
        launch::{Plan, Values},
        prepare::{AttemptPaths, Ready, make_way, staging, system},
        secrets::SecretSources,
    },
    core_loop::Event,
    environment::{self, Environments, Request},
    files,
    image::ImageRequest,
    node::Place,
    session::{blobs::Blobs, connection::Coordinators},
    stage::{
        Gate, ResolvedOutput, Stage, StageFailure,
        staged_files::{FilledDirectory, ProjectFiles},
    },
};

/// An attempt whose directory is made, and the sources of all that it still needs.
pub struct Fetch {
    pub task: Arc<Task>,
    pub plan: Arc<Plan>,
    pub paths: AttemptPaths,
    /// The job's image, if it has one.
    pub image: Option<Arc<ImageRequest>>,
    /// Set for a node of a multi-node job.
    pub network: Option<NodeNetwork>,
    pub stage: Stage,
    pub blobs: Blobs,
    pub grid: Arc<Coordinators>,
    pub state_dir: PathBuf,
    pub secret_sources: SecretSources,
    pub environments: Arc<Environments>,
    pub events: mpsc::UnboundedSender<Event>,
}

/// The worker's settings from which a node's address is found.
pub struct NodeNetwork {
    /// The configured address, if any.
    pub address: Option<IpAddr>,
    /// The coordinators' endpoints. Without a configured address, the route to them decides.
    pub endpoints: Vec<String>,
}

impl Fetch {
    /// Completes the result of [`super::prepare::make`], and returns it as [`Event::Prepared`].
    pub async fn run(self, ready: Ready) -> Event {
        let work = self.paths.directory.join(WORK);
        let result = self.complete(&work, ready).await;

        let outputs = &self.plan.spec().outputs;
        let has_required_output = outputs.iter().any(|output| !output.optional);
        if has_required_output {
            // If an output matches nothing, the files that the task wrote are told from staged ones by their time.
            files::next_tick().await;
        }

        if result.is_ok()
            && let Some(cached) = self.stage.large_inputs(&self.task, &self.plan, work).await
        {
            let _ = self.events.send(Event::Input(cached));
        }
        Event::Prepared(self.task.key, result)
    }

    async fn complete(&self, work: &Path, mut ready: Ready) -> Result<Ready, AttemptError> {
        let key = self.task.key;
        let spec = self.plan.spec();
        let outputs: Vec<ResolvedOutput> = ready
            .outputs
            .iter()
            .map(|output| ResolvedOutput::new(output, spec.current_staging))
            .collect();

        let server = ready.launch.fork_server.as_ref();
        let mut project = self.fill(work, &outputs, server).await?;
        self.restore_checkpoint(work)
            .await
            .map_err(stage_in_error)?;
        self.hand_over().await?;

        let secrets = self.secret_sources.open(&self.grid, key, spec).await?;
        ready.launch.add(secrets.variables);

        if let Some(image) = &self.image {
            let credentials = secrets.registry.as_deref();
            let pulled = image
                .prepare(spec, credentials, &mut ready.launch, &ready.outputs)
                .await?;
            ready.image = Some(pulled);
        }

        // A build of the environment needs the image and the secrets.
        self.provide_environment(&mut ready, &mut project).await?;

        if let Some(image) = &mut ready.image {
            let isolation = image.isolation_in(&self.paths.directory).await;
            image.isolation = isolation.map_err(|error| system("copy the image", &error))?;
        }

        if let Some(NodeNetwork { address, endpoints }) = &self.network {
            let place = Box::pin(Place::find(*address, endpoints, key.ordinal))
                .await
                .map_err(|error| system("find an address for the node", &error))?;
            ready.place = Some(Box::new(place));
        }

        self.note_staged_files(outputs, project).await?;
        Ok(ready)
    }

    /// Places the project, the local files and the inputs; where paths collide, later ones replace earlier ones. Inputs
    /// are downloaded while the others are placed. Returns the result of [`Self::place_project`].
    async fn fill(
        &self,
        work: &Path,
        outputs: &[ResolvedOutput],
        server: Option<&ForkServer>,
    ) -> Result<ProjectFiles, AttemptError> {
        let spec = self.plan.spec();
        let wanted = self.plan.inputs(&Values::new(&self.task)?)?;
        let mut inputs =
            TaskInputs::find(wanted, spec, self.task.key, &self.grid, &self.blobs).await?;
        let remote_inputs = mem::take(&mut inputs.remote);
        let gate = Gate::closed();

        let placing = Box::pin(async {
            let project = self.place_project(work, outputs).await?;
            self.place_local_files(work, server).await?;

            let grid_prefix = &self.paths.session_record.grid_prefix;
            let owner = &self.task.job.owner;
            inputs.place(work, &self.stage, grid_prefix, owner).await?;

            gate.open();
            Ok::<_, AttemptError>(project)
        });
        // A failed download doesn't interrupt the placing, so a task's error doesn't depend on which is faster.
        let downloading = async { Ok(self.stage_inputs(work, remote_inputs, &gate).await) };

        let (project, downloaded) = try_join(placing, downloading).await?;
        downloaded?;
        Ok(project)
    }

    /// Notes the files that match an output already, so that they aren't taken for the task's.
    async fn note_staged_files(
        &self,
        outputs: Vec<ResolvedOutput>,
        project: ProjectFiles,
    ) -> Result<(), AttemptError> {
        let spec = self.plan.spec();
        let may_resume = self.task.key.attempt > 1;
        let checkpoint = spec.checkpoint.as_ref().filter(|_| may_resume);

        let filled = FilledDirectory {
            directory: self.paths.directory.clone(),
            user: self.paths.task_user.as_ref().map_or(0, |user| user.user()),
            outputs,
            project,
            resumed: checkpoint.map(|checkpoint| PathBuf::from(&checkpoint.path)),
        };
        let noted = filled.note_staged_files().await;
        noted.map_err(|error| system("note the task's staged files", &error))
    }

    /// Unpacks the job's project, if it has one, and returns those of its files that may match an output.
    async fn place_project(
        &self,
        work: &Path,
        outputs: &[ResolvedOutput],
    ) -> Result<ProjectFiles, AttemptError> {
        let Some(project) = self.plan.spec().project() else {
            return Ok(ProjectFiles::default());
        };

        let grid_prefix = &self.paths.session_record.grid_prefix;
        self.stage
            .unpack(work, project, grid_prefix, &self.task.job.owner)
            .await
            .map_err(stage_in_error)?;

        // This must come before anything else is staged, so that an input which replaces a file of the project counts
        // as an input.
        let found = ProjectFiles::find(work, outputs).await;
        found.map_err(|error| system("list the project's files", &error))
    }

    /// Places the job's local files, and then its archives other than the project. The files of its fork server also go
    /// into the state directory.
    async fn place_local_files(
        &self,
        work: &Path,
        server: Option<&ForkServer>,
    ) -> Result<(), AttemptError> {
        let spec = self.plan.spec();
        let grid_prefix = &self.paths.session_record.grid_prefix;
        let owner = &self.task.job.owner;

        if let Some(server) = server {
            server.settle(&self.state_dir, &self.blobs).await?;
        }

        for file in &spec.files {
            if !spec.archives.is_empty() {
                make_way(work, &file.path);
            }
            let is_linked = server.is_some_and(|server| server.share(&self.state_dir, work, file));
            if !is_linked {
                self.blobs.place(work, file).await?;
            }
        }

        for archive in &spec.archives {
            if archive.path != PROJECT_PATH {
                self.stage
                    .unpack(work, archive, grid_prefix, owner)
                    .await
                    .map_err(stage_in_error)?;
            }
        }
        Ok(())
    }

    /// Downloads the inputs with the rights of the job's owner.
    async fn stage_inputs(
        &self,
        work: &Path,
        wanted: Vec<Input>,
        gate: &Gate,
    ) -> Result<(), AttemptError> {
        let key = self.task.key;
        let inputs = job_outputs::resolve(&self.grid, &self.stage, key, wanted).await?;
        if inputs.is_empty() {
            return Ok(());
        }

        let session_record = &self.paths.session_record;
        let owner = &self.task.job.owner;
        let stage = self
            .stage
            .for_owner(&self.grid, session_record, key)
            .await
            .map_err(stage_in_error)?;
        stage
            .stage_in_after(gate, work, &inputs, &session_record.grid_prefix, owner)
            .await
            .map_err(stage_in_error)
    }

    async fn restore_checkpoint(&self, work: &Path) -> Result<(), StageFailure> {
        let Some(checkpoint) = &self.plan.spec().checkpoint else {
            return Ok(());
        };

        // All nodes get the checkpoint of node 0, since their own could be of different steps.
        let key = self.task.key;
        let source = if self.plan.is_later_node(key) {
            Key { ordinal: 0, ..key }
        } else {
            key
        };

        let checkpoints = self.stage.checkpoints(&self.paths.session_record, source);
        checkpoints.restore(work, &checkpoint.path).await
    }

    /// Gives the filled directory to the task's user.
    async fn hand_over(&self) -> Result<(), AttemptError> {
        let spec = self.plan.spec();
        let has_few_files =
            spec.inputs.is_empty() && spec.archives.is_empty() && spec.checkpoint.is_none();
        if has_few_files || self.paths.task_user.is_none() {
            return self.paths.hand_over(&self.task);
        }

        // Inputs may be any number of files, so their owner is changed on a blocking thread.
        let paths = self.paths.clone();
        let task = Arc::clone(&self.task);
        tokio::task::spawn_blocking(move || paths.hand_over(&task))
            .await
            .map_err(|stopped| system("give the task its directory", &io::Error::other(stopped)))?
    }

    /// Puts the attempt into its Python environment, if its job has one, and adds the bytecode for that to the project.
    async fn provide_environment(
        &self,
        ready: &mut Ready,
        project: &mut ProjectFiles,
    ) -> Result<(), AttemptError> {
        let spec = self.plan.spec();
        let Some(wanted) = environment::wanted(spec) else {
            return Ok(());
        };

        let request = Request {
            task: &self.task,
            spec,
            wanted: &wanted,
            paths: &self.paths,
            image: ready.image.as_deref(),
            stage: &self.stage,
            blobs: &self.blobs,
        };
        let provided = Box::pin(self.environments.provide(request, &mut ready.launch)).await?;

        let bytecode = self
            .environments
            .provide_bytecode(request, &provided, &ready.launch);
        project.add(&Box::pin(bytecode).await);

        ready.environment = Some(provided);
        Ok(())
    }
}

fn stage_in_error(failure: StageFailure) -> AttemptError {
    staging(Cause::StageIn, failure)
}
