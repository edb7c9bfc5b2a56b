//! An upload whose parts S3 copies from another object, so that no byte passes through the worker.

use aws_sdk_s3::Client;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use proto::v1::ManifestEntry;

use super::{Upload, part_len};
use crate::stage::{MAX_REQUESTS, Stage, StageFailure, UploadLabels, object::ObjectUrl};

/// The characters that are escaped in the header `x-amz-copy-source`.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'-')
    .remove(b'_')
    .remove(b'.');

/// A published output that is to be copied.
#[derive(Clone, Copy)]
pub(in crate::stage) struct Original<'a> {
    pub entry: &'a ManifestEntry,
    pub etag: &'a str,
    /// The version's id; `None` for the current one.
    pub version: Option<&'a str>,
    pub executable: bool,
}

impl Stage {
    /// Copies one version of a published output; the copy appears when the upload is completed.
    pub(in crate::stage) async fn upload_copy(
        &self,
        original: Original<'_>,
        target: ObjectUrl,
        labels: &UploadLabels,
    ) -> Result<ManifestEntry, StageFailure> {
        let source = original.entry;
        let upload = self
            .begin_upload(&target, labels.with_mode(original.executable))
            .await?;
        let part_etags = match source.size.div_ceil(part_len(source.size)) {
            0 => vec![upload.send(0, Bytes::new()).await?.etag],
            parts => {
                let copies =
                    stream::iter(0..parts).map(|number| upload.copy_part(original, number));
                copies.buffered(MAX_REQUESTS).try_collect().await?
            }
        };
        let ObjectUrl { bucket, key } = target;
        Ok(ManifestEntry {
            bucket,
            key,
            upload_id: upload.keep(),
            part_etags,
            ..source.clone()
        })
    }
}

impl Upload {
    /// Copies the part of this number, from 0, and returns its ETag.
    async fn copy_part(&self, original: Original<'_>, number: u64) -> Result<String, StageFailure> {
        let Original {
            entry: source,
            etag,
            version,
            ..
        } = original;
        let url = self.object.to_string();
        let length = part_len(source.size);
        let last = (number + 1).saturating_mul(length).min(source.size) - 1;
        let version = version
            .map(|id| format!("?versionId={}", utf8_percent_encode(id, ESCAPED)))
            .unwrap_or_default();
        let request = |client: Client| {
            client
                .upload_part_copy()
                .bucket(&self.object.bucket)
                .key(&self.object.key)
                .upload_id(&self.id)
                .part_number(number as i32 + 1)
                .copy_source(format!(
                    "{}/{}{version}",
                    source.bucket,
                    utf8_percent_encode(&source.key, ESCAPED)
                ))
                .copy_source_if_match(etag)
                // S3 refuses a range of an object below 5 MB.
                .set_copy_source_range(
                    (source.size > length).then(|| format!("bytes={}-{last}", number * length)),
                )
                .send()
        };
        let copied = self.stage.ask(&self.object.bucket, request).await;
        let part = copied
            .map_err(|error| StageFailure::of_request(&url, &error))?
            .copy_part_result;
        part.and_then(|part| part.e_tag)
            .ok_or_else(|| StageFailure::transient(&url, "S3 returned no ETag for a part"))
    }
}
