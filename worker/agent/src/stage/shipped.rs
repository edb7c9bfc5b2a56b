//! The archives of a job: downloaded into the cache, verified by their hash, and copied into a task's directory.

mod unpack;

use std::{
    fs::File,
    io::{self, Seek},
    path::Path,
    sync::Arc,
};

use proto::v1::Archive;
use tokio::task::spawn_blocking;

use super::{Stage, StageFailure, cache::check_space, object::ObjectUrl};
use crate::files;

impl Stage {
    /// Copies an archive of `owner` to its path below `directory`. Call it on the worker's own stage: archives are among
    /// the grid's objects, which an owner's credentials can't read.
    pub async fn unpack(
        &self,
        directory: &Path,
        archive: &Archive,
        grid_prefix: &str,
        owner: &str,
    ) -> Result<(), StageFailure> {
        let subject = match archive.path.as_str() {
            proto::archives::PROJECT_PATH => "the shipped project".to_owned(),
            path => format!("the uploaded input `{path}`"),
        };
        let url = format!(
            "{grid_prefix}{}",
            proto::archives::key(owner, &archive.hash, archive.size)
        );
        let content = Box::pin(self.cached_archive(&url, archive)).await;
        let content = content.map_err(|failure| StageFailure {
            detail: format!("{subject}: {}", failure.detail),
            ..failure
        })?;
        check_space(&content, archive.size)
            .map_err(|error| StageFailure::of_disk(&subject, &error))?;
        // The thread stops when this future is dropped: the directory may then go to another task.
        let waiting = Arc::new(());
        let directory = directory.to_owned();
        let archive = archive.clone();
        let wanted = Arc::downgrade(&waiting);
        let copied =
            spawn_blocking(move || unpack::copy(content, &archive, &directory, &wanted)).await;
        copied.map_err(io::Error::other).flatten().map_err(|error| {
            match unpack::is_permanent(&error) {
                true => StageFailure::permanent(&subject, error),
                false => StageFailure::of_disk(&subject, &error),
            }
        })
    }

    /// The archive's verified content. An open file stays readable if it is evicted, so no claim outlives this call.
    async fn cached_archive(&self, url: &str, archive: &Archive) -> Result<File, StageFailure> {
        let object = ObjectUrl::parse(url)?;
        let disk = |error: io::Error| StageFailure::of_disk(url, &error);
        // The key has the owner and the hash, so a cached archive needs no request.
        let mut claim = self
            .inner
            .cache
            .claim(&object.bucket, &object.key, "")
            .await;
        if let Some(path) = claim.file() {
            return files::open(&path).map_err(disk);
        }
        let file = Arc::new(claim.create(archive.size).map_err(disk)?);
        self.fetch_into(&object, &file).await?;
        let read = Arc::clone(&file);
        let hashed = spawn_blocking(move || {
            let mut hasher = blake3::Hasher::new();
            (&*read).rewind()?;
            hasher.update_reader(&*read)?;
            Ok::<_, io::Error>((hasher.finalize(), hasher.count()))
        });
        let (hash, size) = hashed
            .await
            .map_err(io::Error::other)
            .flatten()
            .map_err(disk)?;
        if hash.as_bytes()[..] != archive.hash[..] || size != archive.size {
            return Err(StageFailure::permanent(
                "its content on S3 doesn't match its hash",
                url,
            ));
        }
        claim
            .keep(&file, size)
            .and_then(|path| files::open(&path))
            .map_err(disk)
    }
}
