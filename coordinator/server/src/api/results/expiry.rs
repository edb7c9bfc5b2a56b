//! Finds the results that are gone from S3, and refuses work that would read them.
//!
//! *Invariant*: only a definite absence refuses a job. If S3 is slow or away, the job is accepted.

mod reads;

use std::{collections::BTreeSet, time::Duration};

use futures::future::try_join_all;
use proto::{
    ErrorReason, inputs,
    internal::{FindResultsRequest, ResultPlace, call_request::Request, call_response::Response},
    v1::{
        IndexRange, Job, JobSpec, ListResultsRequest, ListTasksRequest, ResultFile,
        RetryJobRequest, TaskState,
    },
};
use tokio::time::timeout;
use tonic::{Code, Extensions, Status};

use self::reads::{Listing, Read};
use super::{below_grid, pages};
use crate::{
    api::{Frontend, status},
    bucket::{Bucket, BucketError},
    clock,
};

/// The inputs that aren't checked within this time are taken to exist.
const CHECK_TIME: Duration = Duration::from_secs(2);
/// The pages of one job's results that are checked. Its first tasks' results are usually the first to expire.
const MAX_PAGES: usize = 5;
const MAX_CONCURRENT_REQUESTS: usize = 16;

impl Frontend {
    /// Refuses a submit, plan, schedule or retry whose tasks would read something that has expired.
    pub(in crate::api) async fn check_inputs(
        &self,
        extensions: &Extensions,
        request: &Request,
    ) -> Result<(), Status> {
        let is_retry = matches!(request, Request::RetryJob(_));
        if !is_retry && specs_of(request).iter().all(|spec| spec.inputs.is_empty()) {
            return Ok(());
        }

        let search = Box::pin(self.find_expired(extensions, request));
        let Ok(Some(message)) = timeout(CHECK_TIME, search).await else {
            return Ok(());
        };
        Err(status::refused(
            Code::FailedPrecondition,
            ErrorReason::ResultsExpired,
            &message,
            "run that job again, and read from the new one",
            "",
        ))
    }

    /// A sentence about the first input that is gone. The core reports a job that is unknown, or that the caller may not read.
    async fn find_expired(&self, extensions: &Extensions, request: &Request) -> Option<String> {
        if let Request::RetryJob(retry) = request {
            // A job holds on to the rows that it reads, so only results can be gone.
            let job = self.job(extensions, retry.job_id).await.ok()?;
            let spec = job.spec.filter(|_| job.retry_obstacle.is_empty())?;
            let mut reads = reads::of_specs(std::slice::from_ref(&*spec));
            self.narrow_to_retried(extensions, retry, &mut reads).await;
            return self.find_expired_result(extensions, reads).await;
        }

        let reads = reads::of_specs(specs_of(request));
        for read in &reads {
            if let Some(job_id) = inputs::rows_of(read.text)
                && let Ok(job) = self.job(extensions, job_id).await
                && has_lost_rows(&job)
            {
                return Some(format!(
                    "the rows of job {job_id} have expired: it has moved to the history"
                ));
            }
        }
        self.find_expired_result(extensions, reads).await
    }

    /// Leaves only the readers that a retry selects, as far as one page lists them.
    async fn narrow_to_retried(
        &self,
        extensions: &Extensions,
        retry: &RetryJobRequest,
        reads: &mut Vec<Read<'_>>,
    ) {
        let selects_by_state = retry.failed_only || !retry.states.is_empty();
        let selects_some = selects_by_state || !retry.ranges.is_empty();
        let selects_twins = retry.ranges.is_empty() && !retry.wait_again_for.is_empty();
        let depends_on_index = reads.iter().any(|read| !read.readers.is_empty());
        if !depends_on_index || !(selects_some || selects_twins) {
            return;
        }

        let retried = if selects_twins {
            Vec::new()
        } else {
            self.selected_tasks(extensions, retry).await
        };
        reads.retain(|read| read.readers.is_empty() || !retried.is_empty());
        for read in reads.iter_mut().filter(|read| !read.readers.is_empty()) {
            read.readers.clone_from(&retried);
        }
    }

    async fn selected_tasks(
        &self,
        extensions: &Extensions,
        retry: &RetryJobRequest,
    ) -> Vec<IndexRange> {
        let states = if retry.failed_only {
            vec![TaskState::Failed.into()]
        } else {
            retry.states.clone()
        };
        let list = Request::ListTasks(ListTasksRequest {
            job_id: retry.job_id,
            ranges: retry.ranges.clone(),
            states,
            ..ListTasksRequest::default()
        });

        let Ok(Response::ListTasks(page)) = self.unary(extensions, list).await else {
            return Vec::new();
        };
        Vec::from_iter(
            page.tasks
                .iter()
                .map(|task| reads::run(task.index, task.index)),
        )
    }

    async fn find_expired_result(
        &self,
        extensions: &Extensions,
        reads: Vec<Read<'_>>,
    ) -> Option<String> {
        for listing in Listing::all(reads) {
            if let Some(file) = self.first_expired(extensions, &listing).await {
                return Some(format!(
                    "the result `{}` of task {}.{} has expired or was cleaned",
                    file.path, listing.job_id, file.index
                ));
            }
        }
        None
    }

    async fn first_expired(
        &self,
        extensions: &Extensions,
        listing: &Listing,
    ) -> Option<ResultFile> {
        let job_id = listing.job_id;
        if !is_settled(&self.job(extensions, job_id).await.ok()?) {
            return None;
        }

        let find = Request::FindResults(FindResultsRequest {
            job_id,
            ranges: Vec::new(),
        });
        let place = self.place(extensions, find).await.ok()?;
        below_grid(&place)?;

        let mut list = ListResultsRequest {
            job_id,
            ranges: listing.tasks.clone(),
            ..ListResultsRequest::default()
        };
        let mut files = Vec::new();
        for _ in 0..MAX_PAGES {
            let mut page = match pages::published(self, extensions, &place, &list).await {
                Ok(page) => page,
                // The readers may have indexes that the job lacks.
                Err(status) if status.code() == Code::NotFound && !list.ranges.is_empty() => {
                    list.ranges.clear();
                    continue;
                }
                Err(_) => return None,
            };

            page.files.retain(|file| listing.may_take(file));
            mark(&self.member.bucket, &place, &mut page.files)
                .await
                .ok()?;
            files.append(&mut page.files);

            let is_complete = page.next_page_token.is_empty();
            let lost = listing.lost(&files, is_complete);
            if lost.is_some() || is_complete {
                return lost.cloned();
            }
            list.page_token = page.next_page_token;
        }
        None
    }
}

/// The specs of the new jobs in a request.
pub(super) fn specs_of(request: &Request) -> &[JobSpec] {
    match request {
        Request::SubmitJob(submit) => match &submit.spec {
            Some(spec) => std::slice::from_ref(&**spec),
            None => &[],
        },
        Request::SubmitJobs(submit) => &submit.specs,
        Request::PlanJobs(plan) => &plan.specs,
        Request::SetSchedule(schedule) => &schedule.specs,
        _ => &[],
    }
}

fn has_lost_rows(job: &Job) -> bool {
    let array = job.spec.as_ref().and_then(|spec| spec.array.as_ref());
    let has_rows = array.is_some_and(|array| array.rows.is_some());
    let retention = job.retention.as_ref();

    has_rows && retention.is_some_and(|retention| retention.retry_until.is_none())
}

/// Whether all results that a job lists have been written.
pub(super) fn is_settled(job: &Job) -> bool {
    job.end_time.is_some() && job.publishing == 0
}

/// Sets `expired` in a page of a job's files, as far as S3 answers in time: the listing itself needs no S3.
pub(super) async fn mark_page(
    bucket: &Bucket,
    place: &ResultPlace,
    job: &Job,
    is_first: bool,
    files: &mut [ResultFile],
) {
    let results_until = job.retention.as_ref().and_then(|kept| kept.results_until);
    let is_young = results_until.is_some_and(|until| until.seconds > clock::wall_ms() / 1_000);

    let marking = async {
        // Only `job clean` deletes young results, and it takes all. One request for a page keeps a large job's listing fast.
        if is_young && !is_first && begins_with_stored(bucket, place, files).await {
            return Ok(());
        }
        mark(bucket, place, files).await
    };
    if let Ok(Err(trouble)) = timeout(CHECK_TIME, marking).await {
        tracing::warn!(%trouble, job = job.id, "can't tell which results have expired");
    }
}

async fn begins_with_stored(bucket: &Bucket, place: &ResultPlace, files: &[ResultFile]) -> bool {
    let mut own = files
        .iter()
        .filter(|file| file.url.starts_with(&place.published));
    match own.find_map(|file| file.url.strip_prefix(&place.grid_prefix)) {
        Some(key) => bucket.written(key).await.is_ok(),
        None => false,
    }
}

/// Sets `expired` for the files whose objects are missing from the job's place below the grid's prefix.
async fn mark(
    bucket: &Bucket,
    place: &ResultPlace,
    files: &mut [ResultFile],
) -> Result<(), BucketError> {
    let Some(folder) = below_grid(place).filter(|_| !files.is_empty()) else {
        return Ok(());
    };

    // One listing answers for most jobs. What it lacks is asked for by name, which also holds for a larger job.
    let (listed, next) = bucket.page_below(folder, None).await?;
    let is_all_gone = listed.is_empty() && next.is_none();
    let listed: BTreeSet<String> = listed.into_iter().map(|object| object.name).collect();

    let mut unlisted = Vec::new();
    for file in files {
        // A superseded result may live on as a copy.
        let name = file.url.strip_prefix(&place.published);
        let Some(name) = name.filter(|name| !file.superseded && !listed.contains(*name)) else {
            continue;
        };

        if is_all_gone {
            file.expired = true;
        } else {
            let key = format!("{folder}{name}");
            unlisted.push(mark_if_absent(bucket, key, file));
        }
    }

    while !unlisted.is_empty() {
        let batch = unlisted.split_off(unlisted.len().saturating_sub(MAX_CONCURRENT_REQUESTS));
        try_join_all(batch).await?;
    }
    Ok(())
}

async fn mark_if_absent(
    bucket: &Bucket,
    key: String,
    file: &mut ResultFile,
) -> Result<(), BucketError> {
    match bucket.written(&key).await {
        Ok(_) => {}
        Err(BucketError::Absent) => file.expired = true,
        Err(trouble) => return Err(trouble),
    }
    Ok(())
}
