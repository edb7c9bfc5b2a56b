//! Fetches another job's output, which a retry of that job may overwrite between the listing and the download.

use std::path::PathBuf;

use aws_sdk_s3::operation::head_object::HeadObjectOutput;
use proto::{folders::Use, results::copy_key};

use super::{Stage, StageFailure, cache::Claim, object::ObjectUrl};

/// One version of an object that a job has published.
pub(super) struct JobOutput {
    pub job: u64,
    pub object: ObjectUrl,
    pub etag: String,
}

impl Stage {
    /// The cached file of an output, or of the copy that a rerun has made of it.
    ///
    /// # Errors
    ///
    /// Like [`Stage::fetch`]. If a rerun has left no copy that a task may read, the failure is retryable, because the next
    /// attempt lists the new result.
    pub(super) async fn fetch_output(
        &self,
        output: &JobOutput,
        grid_prefix: &str,
    ) -> Result<(Claim<'_>, PathBuf), StageFailure> {
        let failure = match self.fetch(&output.object, Some(&output.etag)).await {
            Err(failure) if !failure.retryable => failure,
            fetched => return fetched,
        };

        let head = match Box::pin(self.head_object(&output.object, None, None)).await {
            Ok(head) => head,
            Err(outage) if outage.retryable => return Err(outage),
            Err(_) => return Err(failure),
        };
        let Some(index) = output.index_of_rerun(&head) else {
            return Err(failure);
        };

        let may_read = |copy: &ObjectUrl| {
            let reader = self.for_object(Use::Read, copy, Some(output.job), grid_prefix);
            reader.is_ok()
        };
        if let Some(copy) = output.copy(index).filter(may_read)
            && let Ok(fetched) = Box::pin(self.fetch(&copy, None)).await
        {
            return Ok(fetched);
        }

        let what = format!("a retry of job {} has replaced the object", output.job);
        Err(StageFailure::transient(&output.object.to_string(), what))
    }
}

impl JobOutput {
    /// The index of the task whose later attempt has overwritten the object; `None` if `head` shows anything else.
    fn index_of_rerun(&self, head: &HeadObjectOutput) -> Option<u64> {
        let label = |name: &str| head.metadata()?.get(name)?.parse::<u64>().ok();

        let is_replaced = head.e_tag()?.trim_matches('"') != self.etag.trim_matches('"');
        let is_of_rerun = label("millgrid-job")? == self.job && label("millgrid-attempt")? > 1;
        label("millgrid-index").filter(|_| is_replaced && is_of_rerun)
    }

    /// The address of the copy in the job's place, where a task's results are at `JOB/INDEX/PATH`.
    fn copy(&self, index: u64) -> Option<ObjectUrl> {
        let job = self.job;
        let url = self.object.to_string();
        let (parent, _) = url.split_once(&format!("/{job}/{index}/"))?;

        let key = copy_key(&url, &self.etag);
        ObjectUrl::parse(&format!("{parent}/{job}/{key}")).ok()
    }
}
