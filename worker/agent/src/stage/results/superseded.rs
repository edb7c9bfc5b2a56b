//! Copies a task's published objects before a later attempt overwrites them, for `millgrid fetch --revision`.
//!
//! The copies are made before the later attempt's end is reported. A copy is named after one version of its object, so
//! a fenced attempt that makes one does no harm.
//!
//! *Invariant*: no failure costs a copy. If one can't be made, the later attempt fails, and the earlier object stays.

use aws_sdk_s3::operation::head_object::HeadObjectOutput;
use futures::{StreamExt, TryStreamExt, stream};
use millgrid_aws::objects::is_executable;
use proto::{
    folders::Use,
    limits::{FAILED_BYTES, FAILED_FILES},
    results::copy_key,
    v1::{Manifest, ManifestEntry, ResultQuota},
};

use crate::stage::{
    MAX_REQUESTS, MAX_TRANSFERS, Stage, StageFailure, UploadLabels, output::upload::Original,
    store::object::ObjectUrl,
};

/// An attempt whose outputs may replace those of an earlier attempt of its task.
pub struct LaterAttempt {
    /// The labels of the attempt.
    pub labels: UploadLabels,
    /// The job's prefix in the grid's place for results, if any output goes there. Results are copied within it.
    pub results_prefix: Option<String>,
    /// The job's prefix for the files of failed attempts, which takes the copies of all other outputs.
    pub failed_prefix: String,
    /// The prefix of the grid's own objects.
    pub grid_prefix: String,
}

/// An object that an earlier attempt has published.
struct EarlierObject {
    /// The object, with its present size.
    entry: ManifestEntry,
    /// The stage that may read it.
    reader: Stage,
    url: String,
    etag: String,
    executable: bool,
}

impl Stage {
    /// Copies the earlier objects that publishing `manifest` would overwrite. Call it on the owner's stage.
    ///
    /// # Errors
    ///
    /// When S3 or the source of `quota` is away for longer than the outage timeout. When S3 refuses a copy, the failure
    /// is permanent, and the manifest's uploads are aborted.
    pub async fn keep_superseded(
        &self,
        attempt: &LaterAttempt,
        manifest: &Manifest,
        quota: impl Future<Output = Result<Option<ResultQuota>, StageFailure>>,
    ) -> Result<(), StageFailure> {
        let mut entries = self.load_manifest(manifest, &attempt.grid_prefix).await?;
        // An entry without an upload is a reused object that stays as it is.
        entries.retain(|entry| !entry.upload_id.is_empty());

        let kept = Box::pin(self.keep_all(attempt, entries.clone(), quota)).await;
        if kept.as_ref().is_err_and(|failure| !failure.retryable) {
            self.take_back_after_failure(entries, attempt.labels.job, &attempt.grid_prefix)
                .await;
        }
        kept
    }

    async fn keep_all(
        &self,
        attempt: &LaterAttempt,
        mut entries: Vec<ManifestEntry>,
        quota: impl Future<Output = Result<Option<ResultQuota>, StageFailure>>,
    ) -> Result<(), StageFailure> {
        if let Some(prefix) = &attempt.results_prefix {
            let is_result = |entry: &mut ManifestEntry| {
                ObjectUrl::of_entry(entry).to_string().starts_with(prefix)
            };
            let results = entries.extract_if(.., is_result).collect();
            self.keep_results(attempt, results, prefix).await?;
        }
        self.keep_others(attempt, entries, quota).await
    }

    async fn keep_results(
        &self,
        attempt: &LaterAttempt,
        entries: Vec<ManifestEntry>,
        prefix: &str,
    ) -> Result<(), StageFailure> {
        let keep = |entry: ManifestEntry| async move {
            let Some(earlier) = self.earlier_object(attempt, entry).await? else {
                return Ok(());
            };

            let target = earlier.copy_below(prefix)?;
            let job = Some(attempt.labels.job);
            let writer = self.for_object(Use::Write, &target, job, &attempt.grid_prefix)?;
            writer.keep_copy(&earlier, target, &attempt.labels).await
        };

        stream::iter(entries)
            .map(keep)
            .buffer_unordered(MAX_REQUESTS)
            .try_collect()
            .await
    }

    /// Copies outputs with a destination of their own, within the limits of a failed attempt's files. They go into the
    /// grid's own prefix, which only the worker's own credentials may write.
    async fn keep_others(
        &self,
        attempt: &LaterAttempt,
        mut entries: Vec<ManifestEntry>,
        quota: impl Future<Output = Result<Option<ResultQuota>, StageFailure>>,
    ) -> Result<(), StageFailure> {
        if attempt.grid_prefix.is_empty() {
            return Ok(());
        }

        entries.truncate(FAILED_FILES);
        let found: Vec<Option<EarlierObject>> = stream::iter(entries)
            .map(|entry| self.earlier_object(attempt, entry))
            .buffered(MAX_REQUESTS)
            .try_collect()
            .await?;
        let mut objects: Vec<EarlierObject> = found.into_iter().flatten().collect();
        if objects.is_empty() {
            return Ok(());
        }

        // Without a quota nothing is kept: an older grid would never delete it.
        let Some(quota) = quota.await? else {
            return Ok(());
        };
        let free_bytes = quota.limit_bytes.saturating_sub(quota.failed_bytes);
        let mut space = free_bytes.min(FAILED_BYTES);
        objects.retain(|object| {
            let rest = space.checked_sub(object.entry.size);
            space = rest.unwrap_or(space);
            if rest.is_none() {
                tracing::warn!(url = %object.url, "a superseded output exceeds the space for copies, and isn't kept");
            }
            rest.is_some()
        });

        let worker = &self.as_worker();
        let keep = |earlier: EarlierObject| async move {
            let target = earlier.copy_below(&attempt.failed_prefix)?;
            worker.keep_copy(&earlier, target, &attempt.labels).await
        };
        stream::iter(objects)
            .map(keep)
            .buffer_unordered(MAX_TRANSFERS)
            .try_collect()
            .await
    }

    /// The object at an entry's key, if the owner may read it and an earlier attempt of the same task has published it.
    async fn earlier_object(
        &self,
        attempt: &LaterAttempt,
        entry: ManifestEntry,
    ) -> Result<Option<EarlierObject>, StageFailure> {
        let object = ObjectUrl::of_entry(&entry);
        let job = Some(attempt.labels.job);
        let Ok(reader) = self.for_object(Use::Read, &object, job, &attempt.grid_prefix) else {
            return Ok(None);
        };
        let head = match Box::pin(reader.head_object(&object, None, None)).await {
            Ok(head) if is_of_same_task(&head, &attempt.labels) => head,
            Err(failure) if failure.retryable => return Err(failure),
            Ok(_) | Err(_) => return Ok(None),
        };

        let size = head.content_length().unwrap_or_default().max(0) as u64;
        Ok(Some(EarlierObject {
            entry: ManifestEntry { size, ..entry },
            reader,
            url: object.to_string(),
            etag: head.e_tag().unwrap_or_default().to_owned(),
            executable: is_executable(head.metadata()),
        }))
    }

    /// Copies an object, unless someone has replaced or deleted it meanwhile.
    async fn keep_copy(
        &self,
        earlier: &EarlierObject,
        target: ObjectUrl,
        labels: &UploadLabels,
    ) -> Result<(), StageFailure> {
        let refusal = match Box::pin(self.copy_earlier(earlier, target, labels)).await {
            Err(failure) if !failure.retryable => failure,
            copied => return copied,
        };
        if Box::pin(earlier.is_gone()).await {
            return Ok(());
        }

        let what = format!(
            "not overwritten, because the earlier result can't be kept; delete it, or submit a new job: {refusal}"
        );
        Err(StageFailure::permanent(&earlier.url, what))
    }

    async fn copy_earlier(
        &self,
        earlier: &EarlierObject,
        target: ObjectUrl,
        labels: &UploadLabels,
    ) -> Result<(), StageFailure> {
        let original = Original {
            reader: &earlier.reader,
            entry: &earlier.entry,
            checksum: None,
            etag: &earlier.etag,
            version: None,
            executable: earlier.executable,
            origin: None,
        };
        let copy = Box::pin(self.upload_copy(original, target.clone(), labels)).await?;

        let completion = self.complete_upload(&copy, labels).await;
        if completion.is_err() {
            self.abort(&target, &copy.upload_id).await;
        }
        completion.map(drop)
    }
}

impl EarlierObject {
    /// Whether the key surely no longer has this version.
    async fn is_gone(&self) -> bool {
        let object = ObjectUrl::of_entry(&self.entry);
        match self.reader.head_version(&object, None).await {
            Ok(head) => head.e_tag() != Some(self.etag.as_str()),
            Err(status) => status == Some(404),
        }
    }

    fn copy_below(&self, prefix: &str) -> Result<ObjectUrl, StageFailure> {
        ObjectUrl::parse(&format!("{prefix}{}", copy_key(&self.url, &self.etag)))
    }
}

/// Whether an object's labels name this task. The grid isn't compared, because a restore changes its id.
fn is_of_same_task(head: &HeadObjectOutput, labels: &UploadLabels) -> bool {
    let own = labels.metadata();
    let found = |name: &str| head.metadata()?.get(name);

    ["millgrid-job", "millgrid-index"]
        .into_iter()
        .all(|name| found(name) == own.get(name))
}
