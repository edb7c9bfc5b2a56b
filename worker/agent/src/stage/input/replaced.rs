//! Fetches another job's output, which a retry of that job may overwrite between the listing and the download.

use std::{collections::BTreeSet, io, iter, path::Path, time::Duration};

use aws_sdk_s3::operation::head_object::HeadObjectOutput;
use proto::{folders::Use, results::copy_key};
use rustix::fs::{AtFlags, unlinkat};
use worker_core::{AttemptError, outputs::parts};

use super::download::Cached;
use crate::{
    files,
    stage::{Gate, ResolvedInput, Stage, StageFailure, StagedInputs, store::object::ObjectUrl},
};

/// The subject of a failure that a new listing can cure.
const REPLACED: &str = "a retry has replaced an input";
/// The pause before each further listing. A rerun's objects appear on S3 before the grid lists them as its result.
const LISTING_PAUSE: Duration = Duration::from_secs(2);
/// The most further listings in one attempt.
const MAX_LISTINGS: usize = 30;

/// One version of an object that a job has published.
pub(in crate::stage) struct JobOutput {
    pub job: u64,
    pub object: ObjectUrl,
    pub etag: String,
}

impl Stage {
    /// Like [`Stage::stage_in_after`]. If a rerun replaces an input and leaves no copy, this starts over with the next
    /// answer of `list` that differs, so that the task gets the files of one listing.
    pub async fn stage_in_relisting<F>(
        &self,
        gate: &Gate,
        directory: &Path,
        mut inputs: Vec<ResolvedInput>,
        list: impl Fn() -> F,
        grid_prefix: &str,
        owner: &str,
    ) -> Result<StagedInputs, StageFailure>
    where
        F: Future<Output = Result<Vec<ResolvedInput>, AttemptError>>,
    {
        let mut pauses = iter::repeat_n(LISTING_PAUSE, MAX_LISTINGS);
        loop {
            let staging = self.stage_in_after(gate, directory, &inputs, grid_prefix, owner);
            let failure = match staging.await {
                Err(failure) if failure.detail.starts_with(REPLACED) => failure,
                staged => return staged,
            };

            let changed = Box::pin(changed_listing(&inputs, &list, &mut pauses));
            let Some(listed) = changed.await? else {
                return Err(failure);
            };

            remove_unlisted(directory, &inputs, &listed)?;
            inputs = listed;
        }
    }

    /// The cached file of an output, or of the copy that a rerun has made of it.
    ///
    /// # Errors
    ///
    /// Like [`Stage::fetch`]. If a rerun has left no copy that a task may read, the failure is retryable, because a later
    /// listing has the new result.
    pub(in crate::stage) async fn fetch_output(
        &self,
        output: &JobOutput,
        grid_prefix: &str,
    ) -> Result<Cached<'_>, StageFailure> {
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
            && let Ok(mut fetched) = Box::pin(self.fetch(&copy, None)).await
        {
            // The task reads the listed version, of which this is only a copy.
            output
                .etag
                .trim_matches('"')
                .clone_into(&mut fetched.version.etag);
            fetched.version.version_id.clear();
            return Ok(fetched);
        }

        let what = format!("{} of job {}", output.object, output.job);
        Err(StageFailure::transient(REPLACED, what))
    }
}

/// The first answer of `list` that differs from `former`; `None` if the `pauses` run out first.
async fn changed_listing<F>(
    former: &[ResolvedInput],
    list: &impl Fn() -> F,
    pauses: &mut impl Iterator<Item = Duration>,
) -> Result<Option<Vec<ResolvedInput>>, StageFailure>
where
    F: Future<Output = Result<Vec<ResolvedInput>, AttemptError>>,
{
    for pause in pauses {
        tokio::time::sleep(pause).await;

        let listed = list().await.map_err(|error| StageFailure {
            detail: error.detail,
            retryable: error.retryable,
        })?;
        if listed.as_slice() != former {
            return Ok(Some(listed));
        }
    }
    Ok(None)
}

/// Removes the files that were staged for the `former` listing and that the new one lacks.
fn remove_unlisted(
    directory: &Path,
    former: &[ResolvedInput],
    listed: &[ResolvedInput],
) -> Result<(), StageFailure> {
    let kept: BTreeSet<&str> = listed.iter().map(|input| input.path.as_str()).collect();

    for input in former {
        if !kept.contains(input.path.as_str())
            && let Err(error) = remove_file(directory, &input.path)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(StageFailure::of_disk(&input.source, &error));
        }
    }
    Ok(())
}

/// Removes a file below `directory`, without following any link.
fn remove_file(directory: &Path, path: &str) -> io::Result<()> {
    let parts = parts(path).unwrap_or_default();
    let Some((name, folders)) = parts.split_last() else {
        return Ok(());
    };

    let folder = files::directory(&directory.join(folders.join("/")))?;
    Ok(unlinkat(&folder, *name, AtFlags::empty())?)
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

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn a_listing_that_never_changes_is_given_up() {
        let list = || ready(Ok(Vec::new()));
        let mut pauses = iter::repeat_n(Duration::ZERO, 3);

        let changed = changed_listing(&[], &list, &mut pauses).await;
        assert_eq!(changed, Ok(None));
        assert_eq!(pauses.len(), 0);
    }
}
