//! The image of one attempt. Its reference is resolved once, so the attempt runs the digest that its key for reuse names.

use std::sync::Arc;

use proto::{
    image::{Digest, Location, Reference},
    v1::{Cause, Image, JobSpec},
};
use tokio::sync::OnceCell;
use worker_core::Task;
use worker_keeper::protocol;

use super::{
    Entry, ImageError, Images, Pulled, ecr::Requester, error::brief, manifest::Resolved, process, pull::Pull, root,
    source::Source,
};
use crate::{
    attempt::{cleanup::WORK, launch::Launch, prepare::AttemptPaths},
    isolation::task_user::TaskUser,
    outage,
    session::connection::Coordinators,
    stage::Stage,
};

/// The image that an attempt's job names. All `credentials` are `USER:PASSWORD`.
pub struct ImageRequest {
    images: Arc<Images>,
    image: Image,
    task: Arc<Task>,
    places: AttemptPaths,
    stage: Stage,
    grid: Arc<Coordinators>,
    resolved: OnceCell<Arc<Resolved>>,
}

impl ImageRequest {
    /// The attempt's image; `None` if the job has no image.
    pub fn of(
        images: &Arc<Images>,
        task: &Arc<Task>,
        places: &AttemptPaths,
        stage: &Stage,
        grid: &Arc<Coordinators>,
    ) -> Option<Self> {
        Some(Self {
            image: task.job.spec.as_ref()?.image.clone()?,
            images: Arc::clone(images),
            task: Arc::clone(task),
            places: places.clone(),
            stage: stage.clone(),
            grid: Arc::clone(grid),
            resolved: OnceCell::new(),
        })
    }

    /// The digest that the tag stands for in this attempt; `None` if the reference has one itself. No layer is pulled.
    pub async fn behind_tag(&self, credentials: Option<&str>) -> Result<Option<Digest>, worker_core::AttemptError> {
        if self.image.is_pinned() {
            return Ok(None);
        }
        let found = Box::pin(async {
            let reference = self.reference()?;
            let (_, image) =
                outage::retry(|| Box::pin(self.resolve(&reference, credentials)), ImageError::outage).await?;
            Ok(Some(image.digest))
        });
        found.await.map_err(|failure: ImageError| self.failed(&failure))
    }

    /// Pulls the image, and adapts the launch to it.
    pub async fn prepare(
        &self,
        spec: &JobSpec,
        credentials: Option<&str>,
        launch: &mut Launch,
    ) -> Result<Box<Pulled>, worker_core::AttemptError> {
        let prepared = Box::pin(async {
            let mut sandbox = self.images.sandbox.clone().ok_or(ImageError::Unable)?;
            let (reference, user) = (self.reference()?, self.user());
            // Layers that have arrived stay in the store, so a retry fetches only the others.
            let (image, root) =
                outage::retry(|| Box::pin(self.pull(&reference, credentials)), ImageError::outage).await?;
            let tree = root.folder.join(root::TREE);
            let account = process::account(
                &tree,
                if self.image.user.is_empty() { image.config.user() } else { &self.image.user },
            )?;
            process::adapt(launch, spec, &image, account.as_ref(), &self.places.directory.join(WORK), user != 0)?;
            if let Some(driver) = self.images.gpu_driver.as_ref().filter(|_| launch.resources.gpus > 0) {
                driver.apply(launch, &mut sandbox);
            }
            sandbox.root = tree.to_string_lossy().into_owned();
            let room = protocol::Room { user, sandbox: Some(sandbox), alias: account.map(|account| account.alias) };
            if let Some(server) = &mut launch.fork_server {
                server.move_into(&room);
            }
            Ok(Box::new(Pulled { digest: image.digest, root, room }))
        });
        prepared.await.map_err(|failure: ImageError| self.failed(&failure))
    }

    async fn pull(
        &self,
        reference: &Reference,
        credentials: Option<&str>,
    ) -> Result<(Arc<Resolved>, Arc<Entry>), ImageError> {
        let (pull, image) = self.resolve(reference, credentials).await?;
        let root = pull.root(&image).await?;
        Ok((image, root))
    }

    async fn resolve<'a>(
        &'a self,
        reference: &'a Reference,
        credentials: Option<&'a str>,
    ) -> Result<(Pull<'a>, Arc<Resolved>), ImageError> {
        let Self { images, task, places, stage, grid, .. } = self;
        let source = match &reference.location {
            Location::Registry { host, name } => {
                let queue = task.job.spec.as_ref().map_or("", |spec| spec.queue.as_str());
                let requester = Requester { owner: &task.job.owner, queue };
                Source::Registry(images.registries.open(host, name, credentials, requester)?)
            }
            Location::S3(folder) => {
                let stage = stage.for_owner(grid, &places.grounds, task.key).await?;
                Source::S3 { folder, stage, grid_prefix: &places.grounds.grid_prefix }
            }
            Location::Disk(folder) => Source::Disk { folder, user: self.user(), sandbox: images.plain.as_ref() },
        };
        let owner = &task.job.owner;
        let pull = Pull::new(images, source, stage.allowance(owner), reference, owner, self.user(), credentials);
        let image = Arc::clone(self.resolved.get_or_try_init(|| pull.resolve(task.key.job, task.job.revision)).await?);
        Ok((pull, image))
    }

    fn reference(&self) -> Result<Reference, ImageError> {
        Reference::parse(&self.image.reference).map_err(|why| ImageError::Invalid { why })
    }

    fn user(&self) -> u32 {
        self.places.room.as_ref().map_or(0, TaskUser::user)
    }

    fn failed(&self, failure: &ImageError) -> worker_core::AttemptError {
        worker_core::AttemptError {
            cause: Cause::StageIn,
            detail: format!("the image `{}`: {failure}", brief(&self.image.reference)).replace(char::is_control, " "),
            retryable: failure.may_pass(),
        }
    }
}
