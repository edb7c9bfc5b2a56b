//! An upload whose parts S3 copies from another object, so that no byte passes through the worker.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use proto::v1::ManifestEntry;

use super::{Upload, part_len};
use crate::stage::{MAX_REQUESTS, Stage, StageFailure, UploadLabels, object::ObjectUrl};

/// The characters that are escaped in the header `x-amz-copy-source`.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');

impl Stage {
    /// Copies one version of a published output; the copy appears when the upload is completed.
    pub(in crate::stage) async fn upload_copy(
        &self,
        source: &ManifestEntry,
        etag: &str,
        target: ObjectUrl,
        labels: &UploadLabels,
    ) -> Result<ManifestEntry, StageFailure> {
        let upload = self.begin_upload(&target, Some(labels)).await?;
        let part_etags = match source.size.div_ceil(part_len(source.size)) {
            0 => vec![upload.send(0, Bytes::new()).await?.etag],
            parts => {
                let copies = stream::iter(0..parts).map(|number| upload.copy_part(source, etag, number));
                copies.buffered(MAX_REQUESTS).try_collect().await?
            }
        };
        let ObjectUrl { bucket, key } = target;
        Ok(ManifestEntry { bucket, key, upload_id: upload.keep(), part_etags, ..source.clone() })
    }
}

impl Upload {
    /// Copies the part of this number, from 0, and returns its ETag.
    async fn copy_part(&self, source: &ManifestEntry, etag: &str, number: u64) -> Result<String, StageFailure> {
        let (url, length) = (self.object.to_string(), part_len(source.size));
        let last = (number + 1).saturating_mul(length).min(source.size) - 1;
        let request = self.stage.client().await.upload_part_copy();
        let request = request
            .bucket(&self.object.bucket)
            .key(&self.object.key)
            .upload_id(&self.id)
            .part_number(number as i32 + 1)
            .copy_source(format!("{}/{}", source.bucket, utf8_percent_encode(&source.key, ESCAPED)))
            .copy_source_if_match(etag)
            // S3 refuses a range of an object below 5 MB.
            .set_copy_source_range((source.size > length).then(|| format!("bytes={}-{last}", number * length)));
        let copied = self.stage.ask(|| request.clone().send()).await;
        let part = copied.map_err(|error| StageFailure::of_request(&url, &error))?.copy_part_result;
        part.and_then(|part| part.e_tag).ok_or_else(|| StageFailure::transient(&url, "S3 returned no ETag for a part"))
    }
}
