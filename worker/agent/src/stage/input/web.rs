//! One file from the web into the cache. Its checksum is its version: a cached file costs no request.

use std::{fs::File, io, os::unix::fs::FileExt, path::PathBuf, sync::Arc};

use aws_smithy_checksums::ChecksumAlgorithm;
use bytes::Bytes;
use futures::FutureExt;
use millgrid_http::download::{Download, DownloadError, Options};
use tokio::task::spawn_blocking;

use super::{
    cache::{Claim, check_space},
    download::digest,
    spare_space,
};
use crate::{
    outage::{self, progress::Transfer},
    stage::{Stage, StageFailure, store::connections::Allowance},
};

#[derive(Debug, thiserror::Error)]
enum WebError {
    #[error(transparent)]
    Server(#[from] DownloadError),
    #[error(transparent)]
    Local(#[from] StageFailure),
}

impl Stage {
    /// The cached file of a source, fetched if need be; valid while the claim is held.
    pub(in crate::stage) async fn fetch_from_web(
        &self,
        source: &str,
        downloads: &Allowance,
    ) -> Result<(Claim<'_>, PathBuf), StageFailure> {
        let is_outage = |error: &WebError| match error {
            WebError::Server(failure) if failure.is_outage() => {
                Some(format!("{}: {failure}", name(source)))
            }
            WebError::Server(_) | WebError::Local(_) => None,
        };
        // Each try takes the claim and the connection again, so that a wait blocks no other task.
        let fetched = outage::retry(|| Box::pin(self.download(source, downloads)), is_outage).await;
        fetched.map_err(|error| match error {
            WebError::Server(failure) if failure.may_pass() => {
                StageFailure::transient(&name(source), failure)
            }
            WebError::Server(failure) => StageFailure::permanent(&name(source), failure),
            WebError::Local(failure) => failure,
        })
    }

    async fn download(
        &self,
        source: &str,
        downloads: &Allowance,
    ) -> Result<(Claim<'_>, PathBuf), WebError> {
        let name = &name(source);
        let (url, expected) = proto::web::split(source)
            .ok_or_else(|| StageFailure::permanent(name, proto::web::HINT))?;
        let expected = expected.to_ascii_lowercase();

        // The URL is part of the key, so that knowing the checksum of another user's file is not enough to get it.
        let cache = &self.inner.cache;
        let mut claim = cache.claim("", url, &expected).await;
        if let Some(file) = claim.file() {
            return Ok((claim, file));
        }

        let free_connection = downloads.acquire().now_or_never();
        let _connection = if let Some(connection) = free_connection {
            connection
        } else {
            // The claim is given up meanwhile: another owner may want the same file, and have a connection free.
            drop(claim);
            let connection = downloads.acquire().await;

            claim = cache.claim("", url, &expected).await;
            if let Some(file) = claim.file() {
                return Ok((claim, file));
            }
            connection
        };

        let servers = &self.inner.input_servers;
        let mut download = servers.get(url, cache.limit, Options::default()).await?;
        let path = store(&mut download, &mut claim, name, &expected).await?;
        Ok((claim, path))
    }
}

/// Writes a download into the cache, and keeps it if it has the `expected` SHA-256.
async fn store(
    download: &mut Download,
    claim: &mut Claim<'_>,
    name: &str,
    expected: &str,
) -> Result<PathBuf, WebError> {
    let disk = |error: io::Error| StageFailure::of_disk(name, &error);
    let mut transfer = Transfer::start(download.length().unwrap_or_default());

    // Space is reserved for the bytes that arrive, since the announced length can't be trusted.
    let file = Arc::new(claim.create(0).map_err(disk)?);
    let mut size = 0;
    while let Some(bytes) = download.more().await? {
        let offset = size;
        let length = bytes.len() as u64;
        size += length;

        spare_space::take(length).map_err(disk)?;
        claim.reserve(size);
        transfer.add(length);
        write_at(&file, bytes, offset).await.map_err(disk)?;
    }

    let found = sha256_of(&file).await.map_err(disk)?;
    if found != expected {
        let mismatch = format!("its sha256 is {found}, but the job expects {expected}");
        return Err(StageFailure::permanent(name, mismatch).into());
    }

    let path = claim.keep(&file, size).map_err(disk)?;
    transfer.finish();
    Ok(path)
}

async fn write_at(file: &Arc<File>, bytes: Bytes, offset: u64) -> io::Result<()> {
    let file = Arc::clone(file);
    let writing = spawn_blocking(move || {
        check_space(&file, bytes.len() as u64)?;
        file.write_all_at(&bytes, offset)
    });
    writing.await.map_err(io::Error::other)?
}

/// The SHA-256 of a file, in lower-case hex.
async fn sha256_of(file: &Arc<File>) -> io::Result<String> {
    let file = Arc::clone(file);
    let hashing = spawn_blocking(move || digest(&file, ChecksumAlgorithm::Sha256));
    hashing.await.map_err(io::Error::other)?.map(hex::encode)
}

/// A source as messages name it: without a user and a password, and without its query, which may be a signature.
pub(in crate::stage) fn name(source: &str) -> String {
    let source = source.split(['?', '#']).next().unwrap_or(source);
    let Some((scheme, rest)) = source.split_once("://") else {
        return source.to_owned();
    };
    let authority = rest.split('/').next().unwrap_or(rest);
    format!(
        "{scheme}://{}",
        &rest[authority.rfind('@').map_or(0, |at| at + 1)..]
    )
}
