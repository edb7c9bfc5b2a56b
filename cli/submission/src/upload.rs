//! Archives and chunks are stored before the job that refers to them, several at once.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use cli_base::{connection::context::Context, failure::Failure, terminal::progress};
use client::Window;
use futures::{TryStreamExt, future::try_join_all, stream::FuturesUnordered};
use proto::{
    limits::UNUSED_BLOB_MS,
    v1::{KeepBlobRequest, UploadBlobRequest},
};
use tokio::time::Instant;

use super::{
    archive::Archives,
    chunks::{CHUNK_BYTES, Chunks},
};

type Hash = [u8; 32];

/// The window's first size, in full chunks.
const FIRST_CHUNKS: usize = 4;
/// This fills a coordinator's HTTP/2 window. Further chunks would only wait here, each with its encoded copy.
const MAX_CHUNKS: usize = 16;
/// The chunks that are looked up at once. More than a window, whose chunks may be stored in any order.
const LOOKED_UP_CHUNKS: usize = 32;
/// The most calls at once, however small their chunks are.
const MAX_CALLS: usize = 64;
/// A long upload renews its first chunks this often, since the grid forgets those that no job refers to.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(UNUSED_BLOB_MS / 2);
/// The machine has slept if the wall clock gains this much on the monotonic one, which stands still meanwhile.
const MIN_SLEEP: Duration = Duration::from_secs(60);

/// Stores the archives and chunks of jobs. After a sleep of this machine it starts over, because the grid may have
/// dropped what was sent before.
pub async fn upload(
    grid: &client::Grid,
    archives: &Archives,
    mut chunks: Chunks,
    context: &Context,
) -> Result<(), Failure> {
    loop {
        let start = Instant::now();
        let wall_start = SystemTime::now();

        archives.upload(grid, context).await?;
        store_chunks(grid, &mut chunks, context).await?;

        let wall_time = wall_start.elapsed().unwrap_or_default();
        if wall_time < start.elapsed() + MIN_SLEEP {
            return Ok(());
        }
    }
}

/// Stores every chunk that the grid doesn't have from an earlier try.
async fn store_chunks(
    grid: &client::Grid,
    chunks: &mut Chunks,
    context: &Context,
) -> Result<(), Failure> {
    if chunks.bytes() == 0 {
        return Ok(());
    }

    let bar = progress::bytes(!context.globals.quiet, "uploading", chunks.bytes());
    let hashes = chunks.hashes().to_vec();
    let is_worth_asking = chunks.bytes() > (FIRST_CHUNKS * CHUNK_BYTES) as u64;
    let mut renewed = Instant::now();
    let stored = if is_worth_asking {
        keep_stored(grid, &hashes).await?
    } else {
        BTreeSet::new()
    };

    let mut unsent = chunks.read_and_keep()?.zip(&hashes);
    let mut window = Window::new(FIRST_CHUNKS, MAX_CHUNKS);
    let mut calls = FuturesUnordered::new();
    let mut bytes_in_flight = 0;
    loop {
        let is_renewal_due = renewed.elapsed() >= RENEWAL_INTERVAL;
        while !is_renewal_due
            && calls.len() < MAX_CALLS
            && bytes_in_flight < window.size() * CHUNK_BYTES
            && let Some((data, hash)) = unsent.next()
        {
            let data = data?;
            if stored.contains(hash) {
                bar.inc(data.len() as u64);
            } else {
                bytes_in_flight += data.len();
                calls.push(send(grid, data, *hash));
            }
        }

        match calls.try_next().await? {
            Some((bytes, delay)) => {
                bytes_in_flight -= bytes;
                bar.inc(bytes as u64);
                window.record(delay);
            }
            None if is_renewal_due => {
                renewed = Instant::now();
                keep_stored(grid, &hashes).await?;
            }
            None => return Ok(()),
        }
    }
}

/// Renews the chunks that the grid has, and returns their hashes. An interrupted upload leaves the first chunks, so the
/// search ends after a run of missing ones.
async fn keep_stored(grid: &client::Grid, hashes: &[Hash]) -> Result<BTreeSet<Hash>, Failure> {
    let mut stored = BTreeSet::new();
    for group in hashes.chunks(LOOKED_UP_CHUNKS) {
        let kept = try_join_all(group.iter().map(|hash| keep(grid, *hash))).await?;
        if kept.iter().all(Option::is_none) {
            break;
        }
        stored.extend(kept.into_iter().flatten());
    }
    Ok(stored)
}

async fn keep(grid: &client::Grid, hash: Hash) -> Result<Option<Hash>, client::Error> {
    let request = KeepBlobRequest {
        hash: Bytes::copy_from_slice(&hash),
    };
    match grid.jobs().keep_blob(request).await {
        Ok(_) => Ok(Some(hash)),
        // An older coordinator doesn't know the call. The upload reports any refusal that matters.
        Err(client::Error::Refused(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Uploads a chunk. Returns its size, and the time that it took.
async fn send(grid: &client::Grid, data: Bytes, hash: Hash) -> Result<(usize, Duration), Failure> {
    let bytes = data.len();
    let sent = Instant::now();

    let stored = grid.jobs().upload(UploadBlobRequest { data }).await?;
    if stored.hash.as_ref() != hash {
        return Err(Failure::local(
            "the grid stored an uploaded chunk under the wrong hash",
        ));
    }
    Ok((bytes, sent.elapsed()))
}
