//! Reads the copies that a lost worker made of an attempt's logs while the attempt ran.

use bytes::Bytes;
use log_format::copies;
use proto::internal::StoredLog;
use proto::v1::{LogStream, ReadLogsResponse};

use super::{PIECE, Sender, Stored, StoredLogError, range};
use crate::bucket::BucketError;

impl Stored {
    /// Sends one stream from `offset` on; negative: before its end. Bytes that S3 doesn't return count as lost, so that
    /// a reader who follows the task gets to its next attempt.
    pub(super) async fn send_copy(
        &self,
        log: &StoredLog,
        stream: LogStream,
        offset: i64,
        sender: &Sender,
    ) -> Result<(), StoredLogError> {
        let attempt = log.attempt.unwrap_or_default();
        let send = |offset, data, lost_bytes, end| async move {
            let stream = stream as i32;
            let attempt = attempt.attempt;
            let piece = ReadLogsResponse {
                stream,
                attempt,
                offset,
                data,
                lost_bytes,
                end,
                ..Default::default()
            };
            sender
                .send(Ok(piece))
                .await
                .map_err(|_| StoredLogError::Gone)
        };
        let folder = copies::folder(log.session, &attempt);
        let names = self
            .bucket
            .list(&folder)
            .await
            .inspect_err(complain)
            .unwrap_or_default();
        let chunks: Vec<(u64, String)> = names
            .iter()
            .filter_map(|(name, _)| {
                Some((copies::offset(stream, name)?, format!("{folder}{name}")))
            })
            .collect();
        let length = match chunks.last() {
            Some((begin, key)) => {
                begin + self.chunk(key).await.map_or(0, |bytes| bytes.len() as u64)
            }
            None => 0,
        };
        let mut at = u64::try_from(offset).unwrap_or(length.saturating_sub(offset.unsigned_abs()));
        for (begin, key) in chunks {
            if begin + copies::CHUNK <= at {
                continue;
            }
            let Some(bytes) = self.chunk(&key).await else {
                break;
            };
            if at < begin {
                send(at, Bytes::new(), begin - at, false).await?;
                at = begin;
            }
            for data in bytes
                .get((at - begin) as usize..)
                .unwrap_or_default()
                .chunks(PIECE)
            {
                send(at, bytes.slice_ref(data), 0, false).await?;
                at += data.len() as u64;
            }
        }
        send(at, Bytes::new(), length.saturating_sub(at), true).await
    }

    async fn chunk(&self, key: &str) -> Option<Bytes> {
        Some(
            self.bucket
                .get_range(key, &range(0, copies::CHUNK))
                .await
                .inspect_err(complain)
                .ok()?
                .bytes,
        )
    }
}

fn complain(trouble: &BucketError) {
    if !matches!(trouble, BucketError::NoBucket) {
        tracing::warn!(%trouble, "can't read the copy of a lost attempt's log");
    }
}
