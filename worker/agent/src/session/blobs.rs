//! Pieces of data that jobs refer to by their hash, fetched from the grid.

use std::{
    collections::{HashMap, VecDeque},
    io,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
};

use bytes::Bytes;
use proto::v1::{
    Blob, Cause, FetchBlobRequest, LocalFile,
    worker_session_service_client::WorkerSessionServiceClient,
};
use worker_core::{AttemptError, outputs};

use crate::{failure, files, session::connection::Coordinators};

/// Bytes of blobs kept in memory: an array's tasks all want the same ones.
const KEPT_BYTES: usize = 32 << 20;
/// Files up to this size are written on the calling thread.
const SMALL_BYTES: usize = 64 << 10;
/// The mode of a task's file that isn't executable.
pub const FILE_MODE: u32 = 0o600;
const EXECUTABLE_MODE: u32 = 0o700;

/// Fetches blobs, and keeps the newest.
#[derive(Debug, Clone)]
pub struct Blobs {
    grid: Arc<Coordinators>,
    kept: Arc<Mutex<BlobCache>>,
}

#[derive(Debug, Default)]
struct BlobCache {
    chunks: HashMap<Bytes, Bytes>,
    order: VecDeque<Bytes>,
    bytes: usize,
}

impl Blobs {
    /// Fetches from these coordinators.
    pub fn new(grid: Arc<Coordinators>) -> Self {
        Self {
            grid,
            kept: Arc::default(),
        }
    }

    /// Writes a local file that was submitted with the job into a task's directory.
    pub async fn place(&self, work: &Path, file: &LocalFile) -> Result<(), AttemptError> {
        let content = self
            .fetch(file.blob.as_ref().unwrap_or(&Blob::default()))
            .await?;
        let mode = if file.executable {
            EXECUTABLE_MODE
        } else {
            FILE_MODE
        };
        write(work, &file.path, content, mode).await
    }

    async fn fetch(&self, blob: &Blob) -> Result<Vec<u8>, AttemptError> {
        let mut content =
            Vec::with_capacity(usize::try_from(blob.size).unwrap_or(0).min(KEPT_BYTES));
        for hash in &blob.chunk_hashes {
            content.extend_from_slice(&self.chunk(hash).await?);
        }
        Ok(content)
    }

    /// One chunk, checked against its hash.
    pub async fn chunk(&self, hash: &Bytes) -> Result<Bytes, AttemptError> {
        if let Some(chunk) = self.lock().chunks.get(hash) {
            return Ok(chunk.clone());
        }
        let request = FetchBlobRequest { hash: hash.clone() };
        let response = self.grid.call(|channel| {
            let request = request.clone();
            async move {
                WorkerSessionServiceClient::new(channel)
                    .fetch_blob(request)
                    .await
            }
        });
        let data = response
            .await
            .map_err(|status| status.failure("a local file of the job"))?
            .data;
        if blake3::hash(&data).as_bytes() != hash.as_ref() {
            let detail = "a local file of the job arrived damaged".to_owned();
            return Err(AttemptError {
                cause: Cause::StageIn,
                detail,
                retryable: true,
            });
        }
        self.lock().keep(hash.clone(), data.clone());
        Ok(data)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BlobCache> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Writes a file at a path below a task's directory, and makes the directories above it.
pub async fn write(
    work: &Path,
    path: &str,
    content: Vec<u8>,
    mode: u32,
) -> Result<(), AttemptError> {
    let Some(parts) = outputs::parts(path) else {
        return Err(AttemptError {
            cause: Cause::StageIn,
            detail: format!("the path `{path}` of a local file leaves the task's directory"),
            retryable: false,
        });
    };
    let mut folders: Vec<String> = parts.into_iter().map(str::to_owned).collect();
    folders.pop();

    let file = work.join(path);
    let work = work.to_owned();
    let is_small = content.len() <= SMALL_BYTES;
    let write = move || -> io::Result<()> {
        if !folders.is_empty() {
            files::folders(
                &work,
                &folders.iter().map(String::as_str).collect::<Vec<_>>(),
            )?;
        }
        files::write(&file, &content, mode)
    };

    // Writing a small file is faster than waking another thread.
    let written = match is_small {
        true => write(),
        false => tokio::task::spawn_blocking(write)
            .await
            .map_err(io::Error::other)
            .and_then(|written| written),
    };
    written.map_err(|error| {
        // A directory or a file that another part of the job has put in the way is there on every worker.
        let retryable = !matches!(
            error.kind(),
            io::ErrorKind::IsADirectory | io::ErrorKind::NotADirectory
        );
        AttemptError {
            retryable,
            ..failure::system(&format!("write `{path}`"), &error)
        }
    })
}

impl BlobCache {
    fn keep(&mut self, hash: Bytes, data: Bytes) {
        let length = data.len();
        if self.chunks.insert(hash.clone(), data).is_none() {
            self.bytes += length;
            self.order.push_back(hash);
        }
        while self.bytes > KEPT_BYTES
            && let Some(oldest) = self.order.pop_front()
        {
            self.bytes -= self.chunks.remove(&oldest).map_or(0, |data| data.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_kept_is_bounded() {
        let mut kept = BlobCache::default();
        for number in 0..200u8 {
            kept.keep(vec![number].into(), vec![0; 1 << 20].into());
        }
        assert_eq!(
            (kept.bytes, kept.chunks.len()),
            (KEPT_BYTES, KEPT_BYTES >> 20)
        );
        assert!(kept.chunks.contains_key(&vec![199][..]));
        assert!(!kept.chunks.contains_key(&vec![0][..]));
    }
}
