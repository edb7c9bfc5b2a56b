//! Makes a completed output the current version of its key.
//!
//! In a versioned bucket, a multipart upload ranks by the time at which it *began*. A write or a deletion between its
//! beginning and its completion therefore stays current and hides the output
//! (docs.aws.amazon.com/AmazonS3/latest/userguide/mpuoverview.html, "Concurrent multipart upload operations").

use std::time::SystemTime;

use aws_sdk_s3::{Client, operation::head_object::HeadObjectOutput, primitives::DateTime};
use millgrid_aws::{buckets::status, objects::is_executable};
use proto::v1::ManifestEntry;

use super::{
    Stage, StageFailure, UploadLabels, object::ObjectUrl, publish::Completed, upload::Original,
};

/// The most copies of one output. Each begins later than the writes that hid the one before.
const MAX_COPIES: usize = 3;

impl Stage {
    /// Copies a hidden output on top of its key. Returns the ETag of the output.
    pub(super) async fn make_current(
        &self,
        entry: &ManifestEntry,
        mut completed: Completed,
        labels: &UploadLabels,
    ) -> Result<String, StageFailure> {
        let object = ObjectUrl {
            bucket: entry.bucket.clone(),
            key: entry.key.clone(),
        };
        let hidden = |why: &str| {
            StageFailure::transient(
                &object.to_string(),
                format!("another write to this key hides the output: {why}"),
            )
        };
        for copies in 0..=MAX_COPIES {
            let Some(version) = completed.version.as_deref() else {
                return Ok(completed.etag);
            };
            let quick = self.try_read("HEAD", &object, None, None).await;
            if quick
                .is_some_and(|response| response.headers().get("x-amz-version-id") == Some(version))
            {
                return Ok(completed.etag);
            }
            let is_surely_hidden = match self.head_version(&object, None).await {
                Ok(current) if current.version_id() == Some(version) => return Ok(completed.etag),
                // A repeated publication finds the copy that the first one made.
                Ok(current) if current.metadata().is_some_and(|found| labels.are_in(found)) => {
                    return Ok(current.e_tag.unwrap_or(completed.etag));
                }
                Ok(current) if supersedes(&current, labels, completed.time) => {
                    return Ok(completed.etag);
                }
                Ok(_) | Err(Some(404)) => true,
                // A 403 is either a deleted key, or a bucket that the worker may only write to.
                Err(_) => false,
            };
            let executable = match self.head_version(&object, Some(version)).await {
                Ok(own) => is_executable(own.metadata()),
                Err(_) if is_surely_hidden => {
                    return Err(hidden("copying it on top needs `s3:GetObjectVersion`"));
                }
                Err(_) => return Ok(completed.etag),
            };
            if copies < MAX_COPIES {
                let original = Original {
                    entry,
                    etag: &completed.etag,
                    version: Some(version),
                    executable,
                };
                let copy = self.upload_copy(original, object.clone(), labels).await;
                let copy = copy.map_err(|failure| hidden(&failure.detail))?;
                completed = self.complete_upload(&copy, labels).await?;
            }
        }
        Err(hidden("the key keeps changing"))
    }

    /// The head of a version, by default of the current one. The error is the HTTP status.
    async fn head_version(
        &self,
        object: &ObjectUrl,
        version: Option<&str>,
    ) -> Result<HeadObjectOutput, Option<u16>> {
        let ObjectUrl { bucket, key } = object;
        let head = |client: Client| {
            client
                .head_object()
                .bucket(bucket)
                .key(key)
                .set_version_id(version.map(str::to_owned))
                .send()
        };
        self.ask(bucket, head).await.map_err(|error| status(&error))
    }
}

/// Whether the current version is rightly on top: it was written after the completion, or by another task or a later
/// attempt of the same job. Tasks that copied over each other would never finish; the grid reports their overwrites.
fn supersedes(current: &HeadObjectOutput, labels: &UploadLabels, completed: SystemTime) -> bool {
    let label = |name: &str| {
        current
            .metadata()
            .and_then(|found| found.get(name))
            .map(String::as_str)
    };
    let number = |name: &str| label(name).and_then(|text| text.parse::<u64>().ok());
    let is_of_job = label("millgrid-cluster") == Some(&labels.cluster)
        && number("millgrid-job") == Some(labels.job);
    let is_earlier_attempt = number("millgrid-index") == Some(labels.index)
        && number("millgrid-attempt") < Some(labels.attempt.into());
    (is_of_job && !is_earlier_attempt) || current.last_modified > Some(DateTime::from(completed))
}
