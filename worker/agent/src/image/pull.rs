//! One task's pull: what the store lacks is fetched, by one task at a time.
//!
//! *Invariant*: to know the digest of a private layer is not enough to get it. Anybody can write a manifest that names any
//! digest, so a stored layer is used only if it once came without credentials, for this owner, or from the repository whose
//! manifest this job was allowed to read. Otherwise the job's own source has to deliver the bytes.
//!
//! Asking that source whether it has the layer would prove nothing, since any submitter can name a registry.

use std::{
    fmt::Debug,
    io::Write,
    sync::{Arc, atomic::AtomicU64},
};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use proto::image::{Digest, Location, Reference};
use sha2::{Digest as _, Sha256};

use super::{
    Entry, ImageError, Images, blocking,
    layer::FORMAT,
    manifest::{self, Resolved},
    modes::Modes,
    root::{self, Recipe},
    source::Source,
    store::Draft,
    unpacker,
};
use crate::{files, outage::progress::Transfer, stage::store::connections::Allowance};

/// Layers of one image that are downloaded at a time.
const DOWNLOADS: usize = 3;
/// The name of the downloaded archive in a layer's folder, while it is unpacked.
const ARCHIVE: &str = "archive";
/// The empty file that marks a layer which came without credentials.
const PUBLIC: &str = "public";

pub struct Pull<'a> {
    images: &'a Images,
    source: Source<'a>,
    /// The source is read only while one of these is held.
    connections: Allowance,
    reference: &'a Reference,
    owner: &'a str,
    /// The task's user, who unpacks the layers.
    user: u32,
    /// The job's secret, or a mark for the worker's role; `None` for an anonymous pull.
    credentials: Option<&'a str>,
    /// Bytes that the image takes in the store. Work on other threads stops when this is dropped.
    bytes: Arc<AtomicU64>,
}

impl<'a> Pull<'a> {
    pub fn new(
        images: &'a Images,
        source: Source<'a>,
        connections: Allowance,
        reference: &'a Reference,
        owner: &'a str,
        user: u32,
        credentials: Option<&'a str>,
    ) -> Self {
        // A secret always has a colon, so none equals this.
        let credentials = credentials
            .or(matches!(&source, Source::Registry(one) if one.uses_role()).then_some("role"));
        Self {
            images,
            source,
            connections,
            reference,
            owner,
            user,
            credentials,
            bytes: Arc::default(),
        }
    }

    /// Asks the source once for each revision of a job, which also checks the job's credentials. While the source is down, its
    /// last answer holds. A registry is not asked again for a digest that it has served with the same access.
    pub async fn resolve(&self, job: u64, revision: u32) -> Result<Arc<Resolved>, ImageError> {
        let known = &self.images.resolved;
        let latest = self.answer_name(self.reference.digest);
        let is_final =
            self.reference.digest.is_some() && matches!(self.source, Source::Registry(_));
        let current = if is_final {
            latest.clone()
        } else {
            format!("{latest}-{job}-{revision}")
        };
        if let Some(image) = known.find(&current) {
            return Ok(image);
        }
        // The flight is the owner's, because its holder may wait for one of the owner's connections.
        let _flight = self
            .images
            .single_flight(format!("{latest}-{}", self.owner))
            .await;
        if let Some(image) = known.find(&current) {
            return Ok(image);
        }
        let _connection = self.connections.acquire().await;
        let image = match self.ask(known.find(&latest)).await {
            Ok(image) => image,
            Err(failure) if failure.may_pass() => known.find(&latest).ok_or(failure)?,
            Err(failure) => {
                known.forget(&latest);
                return Err(failure);
            }
        };
        for name in [self.answer_name(Some(image.digest)), latest, current] {
            known.insert(name, &image);
        }
        Ok(image)
    }

    /// The name under which the image with this digest, or else with the reference's tag, is remembered. Owners share only
    /// what a registry gives to everybody.
    fn answer_name(&self, digest: Option<Digest>) -> String {
        let is_public = self.credentials.is_none() && matches!(self.source, Source::Registry(_));
        let access = (!is_public).then_some((self.owner, self.credentials));
        hashed(&(
            &self.reference.location,
            digest.ok_or(&self.reference.tag),
            access,
        ))
    }

    /// Reads the image's documents, unless the registry says that its tag hasn't moved since the `latest` answer.
    async fn ask(&self, latest: Option<Arc<Resolved>>) -> Result<Arc<Resolved>, ImageError> {
        if let (Source::Registry(registry), None, Some(latest)) =
            (&self.source, self.reference.digest, latest)
            && registry
                .digest_of(self.reference.tag.as_deref().unwrap_or("latest"))
                .await?
                == Some(latest.digest)
        {
            return Ok(latest);
        }
        manifest::resolve(&self.source, self.reference)
            .await
            .map(Arc::new)
    }

    /// The root file system of an image.
    pub async fn root(&self, image: &Resolved, modes: Modes) -> Result<Arc<Entry>, ImageError> {
        let store = &self.images.store;
        // Space for one layer must not be made by evicting another of the same image.
        let _stored: Vec<_> = image
            .layers
            .iter()
            .map(|(digest, _)| store.find(&layer_name(*digest)))
            .collect();
        let layers =
            stream::iter(image.layers.clone()).map(|(digest, size)| self.layer(digest, size));
        let layers: Vec<Arc<Entry>> = layers.buffered(DOWNLOADS).try_collect().await?;

        let config = &image.config;
        let others = config.variable("HOME").into_iter().chain(config.volumes());
        let recipe = Recipe {
            modes,
            working_directory: config.directory().to_owned(),
            other_directories: others.map(str::to_owned).collect(),
            mount_points: self.images.mount_points.clone(),
        };
        let name = format!("root-v{FORMAT}-{}", hashed(&(&image.layers, &recipe)));
        let _flight = self.images.single_flight(name.clone()).await;
        if let Some(root) = store.find(&name) {
            return Ok(root);
        }
        let mut draft = store.begin(name, &self.bytes)?;
        blocking(move || {
            root::assemble(&mut draft, &layers, &recipe)?;
            draft.finish(layers)
        })
        .await
    }

    async fn layer(&self, digest: Digest, size: u64) -> Result<Arc<Entry>, ImageError> {
        let store = &self.images.store;
        let name = layer_name(digest);
        let location = &self.reference.location;
        // A slow registry holds up only the tasks that pull from it.
        let host = if let Location::Registry { host, .. } = location {
            host.as_str()
        } else {
            ""
        };
        let flight_name = format!("{name}-{host}");
        let marks = [
            PUBLIC.to_owned(),
            format!("owner-{}", hashed(&self.owner)),
            format!("from-{}", hashed(location)),
        ];
        let mut awaited = None;
        let (_flight, connection) = loop {
            let flight = self.images.single_flight(flight_name.clone()).await;
            if let Some(layer) = store.find(&name)
                && marks.iter().any(|mark| layer.folder.join(mark).exists())
            {
                layer.count_towards(&self.bytes);
                return Ok(layer);
            }
            if let Some(connection) = awaited.or_else(|| self.connections.acquire().now_or_never())
            {
                break (flight, connection);
            }
            // The flight is given up meanwhile: another owner may want the same layer, and have a connection free.
            drop(flight);
            awaited = Some(self.connections.acquire().await);
        };
        let mut draft = self
            .download(store.begin(name, &self.bytes)?, digest, size)
            .await?;
        drop(connection);
        let permit = Arc::clone(&self.images.unpacking).acquire_owned().await;
        let archive = draft.folder.join(ARCHIVE);
        let user = self.user;
        let layer = blocking(move || {
            let _permit = permit;
            unpacker::unpack(&archive, size, user, &mut draft)?;
            std::fs::remove_file(archive)?;
            draft.release(size);
            draft.finish(Vec::new())
        })
        .await?;
        // A layout on S3 is always read with credentials, and may lie in a folder of its owner.
        let is_public = self.credentials.is_none() && !matches!(location, Location::S3(_));
        for mark in marks.iter().filter(|mark| (*mark == PUBLIC) == is_public) {
            files::create(&layer.folder.join(mark), 0o600)?;
        }
        tracing::info!(%digest, bytes = size, "pulled a layer");
        Ok(layer)
    }

    /// No byte of a layer is parsed before all of them match its digest.
    async fn download(
        &self,
        mut draft: Draft,
        digest: Digest,
        size: u64,
    ) -> Result<Draft, ImageError> {
        self.images.store.admit(size)?;
        let mut body = self.source.content("blobs", digest).await?;
        let mut file = files::create(&draft.folder.join(ARCHIVE), 0o600)?;
        let mut hash = Sha256::new();
        let mut left = size;
        let mut transfer = Transfer::start(size);
        while let Some(bytes) = body.more().await? {
            left = left
                .checked_sub(bytes.len() as u64)
                .ok_or(ImageError::Corrupt(digest))?;
            transfer.add(bytes.len() as u64);
            (draft, file, hash) = blocking(move || {
                draft.reserve(bytes.len() as u64)?;
                hash.update(&bytes);
                file.write_all(&bytes)?;
                Ok((draft, file, hash))
            })
            .await?;
        }
        transfer.finish();
        if left == 0 && Digest(hash.finalize().into()) == digest {
            Ok(draft)
        } else {
            Err(ImageError::Corrupt(digest))
        }
    }
}

fn layer_name(digest: Digest) -> String {
    format!("layer-v{FORMAT}-{}", digest.hex())
}

/// A name for a value. Should another release print the value differently, the cost is one more pull.
fn hashed(value: &impl Debug) -> String {
    blake3::hash(format!("{value:?}").as_bytes())
        .to_hex()
        .to_string()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::{pin::pin, sync::Mutex};

    use tokio::sync::Semaphore;

    use super::*;
    use crate::{
        config::images::{Settings, audience::Requester},
        image::{registry::Registries, resolution_cache::ResolutionCache, store::Store},
        stage::store::connections::Connections,
    };

    #[test]
    fn a_pull_waits_for_a_connection_of_the_worker_and_holds_up_no_other_owner() {
        let folder = tempfile::tempdir().unwrap();
        let images = Images {
            sandbox: None,
            plain: None,
            mount_points: Vec::new(),
            gpu_driver: None,
            mounts: Vec::new(),
            can_alias: false,
            registries: Registries::new(&Settings::default(), None),
            store: Store::open(folder.path().join("images"), Some(1)).unwrap(),
            resolved: ResolutionCache::default(),
            flights: Mutex::default(),
            unpacking: Arc::new(Semaphore::new(1)),
        };
        let connections = Connections::default();
        let reference = Reference::parse("tool").unwrap();
        let [ann, eve] = ["ann", "eve"].map(|owner| {
            // A request to this host fails without waiting, so a pull that waits has made none.
            let source = Source::Registry(
                images
                    .registries
                    .open("no host", "tool", None, Requester { owner, queue: "" })
                    .unwrap(),
            );
            Pull::new(
                &images,
                source,
                connections.allowance(owner),
                &reference,
                owner,
                0,
                None,
            )
        });
        let other_attempts = ["eve"; 100].map(|owner| connections.allowance(owner));
        let held: Vec<_> = other_attempts
            .iter()
            .filter_map(|attempt| attempt.acquire().now_or_never())
            .collect();

        let digest = Digest([1; 32]);
        let mut manifest = pin!(eve.resolve(1, 0));
        let mut layer = pin!(eve.layer(digest, 1));
        assert!(manifest.as_mut().now_or_never().is_none());
        assert!(layer.as_mut().now_or_never().is_none());
        assert!(ann.layer(digest, 1).now_or_never().is_some());
        drop(held);
        assert!(manifest.now_or_never().is_some());
        assert!(layer.now_or_never().is_some());
    }
}
