//! One file from the web into the cache. Its checksum is its version: a cached file costs no request.

use std::{io, os::unix::fs::FileExt, path::PathBuf, sync::Arc};

use aws_smithy_checksums::ChecksumAlgorithm;
use futures::FutureExt;
use millgrid_http::download::{Download, Failure, Options};

use super::{
    Stage, StageFailure,
    cache::{Claim, check_room},
    connections::Allowance,
    download::digest,
};
use crate::stage::progress;

impl Stage {
    /// The cached file of a source, fetched if need be; valid while the claim is held.
    pub(super) async fn fetch_from_web(
        &self,
        source: &str,
        downloads: &Allowance,
    ) -> Result<(Claim<'_>, PathBuf), StageFailure> {
        let name = name(source);
        let (url, expected) =
            proto::web::split(source).ok_or_else(|| StageFailure::permanent(name, proto::web::HINT))?;
        let expected = expected.to_ascii_lowercase();
        // The URL is part of the key, so that knowing the checksum of another user's file is not enough to get it.
        let mut claim = self.inner.cache.claim("", url, &expected).await;
        if let Some(file) = claim.file() {
            return Ok((claim, file));
        }
        let at_once = downloads.acquire().now_or_never();
        let _connection = if let Some(connection) = at_once {
            connection
        } else {
            // The claim is given up meanwhile: another owner may want the same file, and have a connection free.
            drop(claim);
            let connection = downloads.acquire().await;
            claim = self.inner.cache.claim("", url, &expected).await;
            if let Some(file) = claim.file() {
                return Ok((claim, file));
            }
            connection
        };
        let disk = |error: io::Error| StageFailure::of_disk(name, &error);
        let web = |failure: Failure| StageFailure {
            retryable: failure.may_pass(),
            ..StageFailure::permanent(name, &failure)
        };
        let options = Options { private: self.inner.input_servers.clone(), ..Options::default() };
        let mut download = Download::begin_with(url, self.inner.cache.limit, options).await.map_err(web)?;
        progress::expect(download.length().unwrap_or_default());
        // Space is reserved for the bytes that arrive, since the announced length can't be trusted.
        let (file, mut size) = (Arc::new(claim.create(0).map_err(disk)?), 0);
        while let Some(bytes) = download.more().await.map_err(web)? {
            let (file, offset, length) = (Arc::clone(&file), size, bytes.len() as u64);
            size += length;
            claim.reserve(size);
            progress::arrived(length);
            let write = move || check_room(&file, length).and_then(|()| file.write_all_at(&bytes, offset));
            tokio::task::spawn_blocking(write).await.map_err(io::Error::other).and_then(|done| done).map_err(disk)?;
        }
        let read = Arc::clone(&file);
        let found = tokio::task::spawn_blocking(move || digest(&read, ChecksumAlgorithm::Sha256)).await;
        let found = found.map_err(io::Error::other).and_then(|found| found).map_err(disk)?;
        let found: String = hex::encode(found);
        if found != expected {
            return Err(StageFailure::permanent(
                name,
                format!("its sha256 is {found}, and the job asks for {expected}"),
            ));
        }
        let path = claim.keep(&file, size).map_err(disk)?;
        Ok((claim, path))
    }
}

/// A source as messages name it: without its query, which may be a signature.
pub(super) fn name(source: &str) -> &str {
    source.split(['?', '#']).next().unwrap_or(source)
}
