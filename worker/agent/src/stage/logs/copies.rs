//! The logs of a running attempt, copied to the grid's own objects every few seconds: see [`log_format::copies`].

use std::{
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::Duration,
};

use log_format::copies::{self, CHUNK};
use proto::v1::LogStream;

use crate::{
    files,
    layout::{STDERR, STDOUT},
    stage::{Stage, StageFailure},
};

/// The interval between two rounds of copying.
const COPY_INTERVAL: Duration = Duration::from_secs(5);
/// The most chunks of one stream per round. If there are more, the newest are copied: they show how the task ended.
const ROUND_CHUNKS: u64 = 8;

impl Stage {
    /// Copies what is new in the spools of `directory` below the URL `folder`, until the future is dropped.
    pub async fn copy_logs(self, directory: PathBuf, folder: String) {
        let mut streams = [
            (LogStream::Stdout, STDOUT, 0),
            (LogStream::Stderr, STDERR, 0),
        ];
        let mut complained = false;
        loop {
            for (stream, name, copied) in &mut streams {
                if let Err(failure) = self
                    .copy_stream(&directory.join(name), &folder, *stream, copied)
                    .await
                    && !std::mem::replace(&mut complained, true)
                {
                    tracing::warn!(%failure, "cannot copy the log of a running task; retrying");
                }
            }
            tokio::time::sleep(COPY_INTERVAL).await;
        }
    }

    /// Deletes the copies below this URL, once the log itself is stored.
    pub async fn delete_copies(self, folder: String) {
        if let Err(failure) = async { self.delete(self.list(&folder).await?).await }.await {
            tracing::warn!(%failure, "cannot delete the copy of a stored log");
        }
    }

    async fn copy_stream(
        &self,
        spool: &Path,
        folder: &str,
        stream: LogStream,
        copied: &mut u64,
    ) -> Result<(), StageFailure> {
        let Some(length) = files::length(spool).filter(|length| length > copied) else {
            return Ok(());
        };
        let chunks = length.div_ceil(CHUNK);
        for number in (*copied / CHUNK).max(chunks.saturating_sub(ROUND_CHUNKS))..chunks {
            let url = format!("{folder}{}", copies::name(stream, number));
            let spool = spool.to_owned();
            let begin = number * CHUNK;
            let end = length.min((number + 1) * CHUNK);
            let read = tokio::task::spawn_blocking(move || {
                let mut bytes = vec![0; (end - begin) as usize];
                files::open(&spool)?
                    .read_exact_at(&mut bytes, begin)
                    .map(|()| bytes)
            });
            let bytes = read.await.map_err(io::Error::other).and_then(|read| read);
            self.put_object(
                &url,
                bytes
                    .map_err(|error| StageFailure::of_disk(&url, &error))?
                    .into(),
            )
            .await?;
            *copied = end;
        }
        Ok(())
    }
}
