//! Making outputs visible.

use std::time::SystemTime;

use aws_sdk_s3::{Client, error::ProvideErrorMetadata, types::ChecksumType};
use futures::{StreamExt, TryStreamExt, stream};
use proto::{folders::Use, v1};

use super::{
    MAX_REQUESTS, Stage, StageFailure, UploadLabels,
    failure::{S3ErrorKind, describe, trouble},
    object::ObjectUrl,
    upload::{base64, completed},
};
use crate::outage::{self, Limit};

/// Errors of a completion that mean damaged parts, so that the upload of another attempt can succeed.
const UPLOAD_ERRORS: [&str; 2] = ["InvalidPart", "BadDigest"];

/// An upload that has become an object.
pub(super) struct Completed {
    pub etag: String,
    /// The version's id, in a bucket with versioning.
    pub version: Option<String>,
    pub time: SystemTime,
}

impl Completed {
    pub fn now(etag: String, version: Option<String>) -> Self {
        // A bucket whose versioning is suspended names every new version `null`.
        Self {
            etag,
            version: version.filter(|version| version != "null"),
            time: SystemTime::now(),
        }
    }
}

impl Stage {
    /// Completes the uploads of an accepted attempt, perhaps another worker's, perhaps for the second time.
    ///
    /// Returns what `Published` carries: the ETags in the manifest's order or, if the manifest isn't inline, the hash
    /// under which they are stored. It waits for S3 until the future is dropped, because giving up would
    /// discard an accepted attempt. A failure means that these uploads can't be completed any more.
    pub async fn publish(
        &self,
        manifest: &v1::Manifest,
        labels: &UploadLabels,
        grid_prefix: &str,
    ) -> Result<Vec<String>, StageFailure> {
        Limit::none()
            .apply(self.complete_all(manifest, labels, grid_prefix))
            .await
    }

    async fn complete_all(
        &self,
        manifest: &v1::Manifest,
        labels: &UploadLabels,
        grid_prefix: &str,
    ) -> Result<Vec<String>, StageFailure> {
        // A manifest that can't be loaded is no reason to fail the task: another attempt writes another one.
        let entries = self
            .load_manifest(manifest, grid_prefix)
            .await
            .map_err(|failure| StageFailure {
                retryable: true,
                ..failure
            })?;

        let mut stages = Vec::with_capacity(entries.len());
        for entry in &entries {
            let object = object_of(entry);
            stages.push(self.for_object(Use::Write, &object, Some(labels.job), grid_prefix)?);
        }

        let is_for_reuse = !manifest.reuse_key.is_empty();
        let recorded = is_for_reuse.then(|| entries.clone());
        let completion: Result<Vec<String>, StageFailure> =
            stream::iter(entries.into_iter().zip(stages))
                .map(|(entry, stage)| async move { stage.complete(&entry, labels).await })
                .buffered(MAX_REQUESTS)
                .try_collect()
                .await;
        if let Some(entries) = recorded {
            self.update_record(
                manifest,
                entries,
                completion.as_deref().ok(),
                labels.job,
                grid_prefix,
            )
            .await;
        }

        let etags = completion?;
        let is_inline = manifest.hash.is_empty();
        if is_inline {
            return Ok(etags);
        }

        // Any error is retried. The objects are visible already, so failing would rerun the task for nothing.
        let store = || self.store_etags(etags.clone(), grid_prefix);
        let hash =
            outage::retry(store, |failure: &StageFailure| Some(failure.detail.clone())).await?;
        Ok(vec![hash])
    }

    /// Makes one entry the current object at its key, and returns its ETag.
    async fn complete(
        &self,
        entry: &v1::ManifestEntry,
        labels: &UploadLabels,
    ) -> Result<String, StageFailure> {
        if entry.upload_id.is_empty() {
            return self.check_recorded(entry).await;
        }

        match self.complete_upload(entry, labels).await? {
            Completed {
                etag,
                version: None,
                ..
            } => Ok(etag),
            completed => Box::pin(self.make_current(entry, completed, labels)).await,
        }
    }

    pub(super) async fn complete_upload(
        &self,
        entry: &v1::ManifestEntry,
        labels: &UploadLabels,
    ) -> Result<Completed, StageFailure> {
        if let Some(completed) = self.try_complete(entry).await {
            return Ok(completed);
        }

        let object = object_of(entry);
        let request = |client: Client| {
            client
                .complete_multipart_upload()
                .bucket(&object.bucket)
                .key(&object.key)
                .upload_id(&entry.upload_id)
                .checksum_crc32_c(base64(entry.checksum))
                .checksum_type(ChecksumType::FullObject)
                .multipart_upload(completed(entry.part_etags.iter()))
                .send()
        };
        let error = match self.ask(&object.bucket, request).await {
            Ok(output) => {
                return Ok(Completed::now(
                    output.e_tag.unwrap_or_default(),
                    output.version_id,
                ));
            }
            Err(error) => error,
        };

        if let Some(etag) = Box::pin(self.completed_before(&object, labels)).await {
            return Ok(Completed::now(etag, None));
        }

        let failure = StageFailure::permanent(
            &object.to_string(),
            format!("cannot be completed: {}", describe(&error)),
        );
        let is_lost =
            trouble(&error) == S3ErrorKind::Missing && error.code() != Some("NoSuchBucket");
        let is_damaged = error
            .code()
            .is_some_and(|code| UPLOAD_ERRORS.contains(&code));
        let retryable = is_lost || is_damaged;
        Err(StageFailure {
            retryable,
            ..failure
        })
    }

    /// The ETag of the object at this key, if it is the one that the upload was to become.
    async fn completed_before(&self, object: &ObjectUrl, labels: &UploadLabels) -> Option<String> {
        let output = self.head_object(object, None, None).await.ok()?;
        labels
            .are_in(output.metadata()?)
            .then(|| output.e_tag().unwrap_or_default().to_owned())
    }
}

fn object_of(entry: &v1::ManifestEntry) -> ObjectUrl {
    ObjectUrl {
        bucket: entry.bucket.clone(),
        key: entry.key.clone(),
    }
}

impl UploadLabels {
    pub(super) fn are_in(&self, found: &std::collections::HashMap<String, String>) -> bool {
        self.metadata()
            .iter()
            .all(|(name, value)| found.get(name) == Some(value))
    }
}
