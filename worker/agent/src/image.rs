//! OCI images as the root file systems of tasks (`docs/images.md`).
//!
//! A reference is resolved to a [`manifest`] at its [`source`]. Each [`layer`] is downloaded, verified and unpacked into the
//! [`store`], and the image's [`root`] is assembled there of hard links. The keeper mounts it as the root of a sandbox, and
//! [`process`] says what starts there. Only the [`unpacker`] parses an [`archive`].

mod archive;
mod failure;
mod layer;
mod manifest;
mod process;
mod pull;
mod registry;
mod root;
mod source;
mod store;
mod unpacker;
mod zstd;

use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use fetch::download::Origin;
use proto::{
    image::{Digest, LABEL, Location, Reference},
    v1::{Cause, JobSpec},
};
use tokio::sync::{OwnedMutexGuard, Semaphore};
use worker_core::Task;
use worker_keeper::protocol;

use crate::{
    config::Config, connection::Coordinators, launch::Launch, prepare::Site, room::Room, sandbox, stage::Stage,
    sweeper::WORK,
};
use failure::Failure;
use manifest::Resolved;
use pull::Pull;
use registry::Registry;
use source::Source;
pub use store::Entry;
use store::Store;
pub use unpacker::serve as unpack;

/// Layers that are unpacked at one time; each may need 128 MiB for zstd's window.
const UNPACKING: usize = 2;

/// What the configuration says about images.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The bound of the store; absent: a third of its disk.
    pub store_mib: Option<u64>,
    /// Registries that may be reached at private addresses, or without TLS.
    pub registries: Vec<Origin>,
}

/// The images of this worker.
pub struct Images {
    /// The sandbox of tasks with an image, without its root; `None` if this machine can't run images.
    sandbox: Option<protocol::Sandbox>,
    /// The sandbox of other tasks, which decides what layouts on the disk can be read.
    plain: Option<protocol::Sandbox>,
    /// What the sandbox mounts into a root, and whether it is a folder.
    mount_points: Vec<(PathBuf, bool)>,
    registries: Vec<Origin>,
    store: Arc<Store>,
    resolved: Mutex<BTreeMap<String, Arc<Resolved>>>,
    flights: Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>,
    unpacking: Arc<Semaphore>,
}

/// An image that is ready for one task.
#[derive(Debug)]
pub struct Pulled {
    /// What the reference has led to.
    pub digest: Digest,
    /// Keeps the image in the store.
    pub root: Arc<Entry>,
    /// The user and the sandbox, for the keeper.
    pub room: protocol::Room,
}

impl Images {
    /// Opens the store, and adds to the worker's labels whether it can run images. `plain` is the sandbox of other tasks.
    pub fn open(config: &mut Config, plain: Option<&protocol::Sandbox>) -> io::Result<Self> {
        let sandbox = match config.labels.get(LABEL).map(String::as_str) {
            Some("off") => Err(io::Error::other("the configuration has the label `images = \"off\"`")),
            _ => sandbox::for_images(config, plain),
        };
        let sandbox = sandbox.inspect_err(|error| tracing::info!("jobs with an image can't run here: {error}")).ok();
        config.labels.insert(LABEL.to_owned(), if sandbox.is_some() { "on" } else { "off" }.to_owned());
        Ok(Self {
            mount_points: sandbox.as_ref().map(worker_keeper::mount_points).unwrap_or_default(),
            sandbox,
            plain: plain.cloned(),
            registries: config.images.registries.clone(),
            store: Store::open(config.state_dir.join("images"), config.images.store_mib)?,
            resolved: Mutex::default(),
            flights: Mutex::default(),
            unpacking: Arc::new(Semaphore::new(UNPACKING)),
        })
    }

    /// The root of a task that an earlier agent has started.
    pub fn adopt(&self, name: &str) -> Option<Arc<Entry>> {
        self.store.find(name)
    }

    /// Pulls the image of a task, if its job has one, and adapts the launch to it. `credentials` are `USER:PASSWORD`.
    pub async fn prepare(
        &self,
        task: &Task,
        places: &Site,
        stage: &Stage,
        grid: &Arc<Coordinators>,
        credentials: Option<String>,
        launch: &mut Launch,
    ) -> Result<Option<Box<Pulled>>, worker_core::Failure> {
        let Some(spec @ JobSpec { image: Some(wanted), .. }) = &task.job.spec else { return Ok(None) };
        let prepared = Box::pin(async {
            let mut sandbox = self.sandbox.clone().ok_or(Failure::Unable)?;
            let reference = Reference::parse(&wanted.reference).map_err(|why| Failure::Invalid { why })?;
            let user = places.room.as_ref().map_or(0, Room::user);
            let source = match &reference.location {
                Location::Registry { host, name } => {
                    Source::Registry(Registry::new(host, name, credentials.as_deref(), &self.registries)?)
                }
                Location::S3(folder) => {
                    let stage = stage.for_owner(grid, &places.grounds, task.key).await?;
                    Source::S3 { folder, stage, grid_prefix: &places.grounds.grid_prefix }
                }
                Location::Disk(folder) => Source::Disk { folder, user, sandbox: self.plain.as_ref() },
            };
            let pull = Pull::new(self, source, &reference, &task.job.owner, user, credentials.as_deref());
            let image = pull.resolve(task.key.job).await?;
            let root = pull.root(&image).await?;
            let tree = root.folder.join(root::TREE);
            let account =
                process::account(&tree, if wanted.user.is_empty() { image.config.user() } else { &wanted.user })?;
            process::adapt(launch, spec, &image, account.as_ref(), &places.directory.join(WORK), user != 0)?;
            sandbox.root = tree.to_string_lossy().into_owned();
            let room = protocol::Room { user, sandbox: Some(sandbox), alias: account.map(|account| account.alias) };
            if let Some(server) = &mut launch.fork_server {
                server.move_into(&room);
            }
            Ok(Some(Box::new(Pulled { digest: image.digest, root, room })))
        });
        prepared.await.map_err(|failure: Failure| worker_core::Failure {
            cause: Cause::StageIn,
            detail: format!("the image `{}`: {failure}", failure::brief(&wanted.reference))
                .replace(char::is_control, " "),
            retryable: failure.may_pass(),
        })
    }

    /// Waits until no other task does the work of this name.
    async fn single_flight(&self, name: String) -> OwnedMutexGuard<()> {
        let flight = {
            let mut flights = lock(&self.flights);
            flights.retain(|_, flight| flight.strong_count() > 0);
            let flight = flights.get(&name).and_then(Weak::upgrade).unwrap_or_default();
            flights.insert(name, Arc::downgrade(&flight));
            flight
        };
        flight.lock_owned().await
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Failure> + Send + 'static) -> Result<T, Failure> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
