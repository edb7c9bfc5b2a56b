//! Chunks are stored before the job that refers to them, several at once.

use cli_base::failure::Failure;
use futures::{StreamExt, TryStreamExt, stream};
use proto::v1::UploadBlobRequest;

use super::chunks::Chunks;

/// Concurrent uploads: enough to share a log entry, and few enough to bound memory.
const PARALLEL_CHUNKS: usize = 8;

/// Stores every chunk.
pub async fn upload(grid: &client::Grid, chunks: Chunks) -> Result<(), Failure> {
    let uploads = chunks.read()?.map(|piece| async move {
        let data = piece?;
        let expected = blake3::hash(&data);
        let stored = grid.jobs().upload(UploadBlobRequest { data }).await?;
        if stored.hash.as_ref() != expected.as_bytes() {
            return Err(Failure::local(
                "the grid stored an uploaded chunk under the wrong hash",
            ));
        }
        Ok(())
    });
    stream::iter(uploads)
        .buffer_unordered(PARALLEL_CHUNKS)
        .try_collect()
        .await
}
