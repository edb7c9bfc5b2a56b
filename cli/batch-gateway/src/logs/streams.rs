//! Finds log streams. A stream's name ends with `JOB-INDEX-ATTEMPT`.

use proto::{limits, v1};

use crate::{
    Call,
    error::{ApiError, ApiResult, ErrorKind, ensure},
    job::BatchJob,
    names::JobId,
    paging::numbers,
    status::{Status, epoch_ms},
};

/// The log group that has every stream.
const DEFAULT_GROUP: &str = "/aws/batch/job";
/// The caller's newest jobs that are searched if no job is named.
const SEARCHED_JOBS: usize = 1_000;
/// The most log streams that one prefix may select.
const MAX_STREAMS: usize = 100_000;
const SECOND_MS: u64 = 1_000;

/// The log of one attempt.
pub struct Stream {
    pub name: String,
    /// The job, the task's index and the attempt's number.
    pub key: [u64; 3],
    pub first_ms: u64,
    /// The attempt's last millisecond so far.
    pub last_ms: u64,
    /// Until the attempt's start is reported, `first_ms` may change, and so the stream shows no events.
    pub has_first_time: bool,
    pub has_ended: bool,
}

impl Stream {
    pub async fn named(call: &Call, group: &str, name: &str) -> ApiResult<Self> {
        let missing = || {
            let message =
                format!("log group `{group}` has no stream `{name}`; use a job's `logStreamName`");
            ApiError::new(ErrorKind::NotFound, message)
        };
        let [job, index, _] = name
            .rsplit('/')
            .next()
            .and_then(numbers)
            .ok_or_else(missing)?;
        let job = BatchJob::fetch(call, &[JobId::whole(job)])
            .await?
            .pop()
            .ok_or_else(missing)?;
        let ranges = vec![v1::IndexRange {
            first: index,
            last: index,
            step: 1,
        }];
        Self::of_job(call, &job, group, ranges)
            .await?
            .into_iter()
            .find(|stream| stream.name == name)
            .ok_or_else(missing)
    }

    /// The streams with these names, of which at least one must exist.
    pub async fn all_named(call: &Call, group: &str, names: &[String]) -> ApiResult<Vec<Self>> {
        let mut found =
            futures::future::join_all(names.iter().map(|name| Self::named(call, group, name)))
                .await;
        if found.iter().any(Result::is_ok) {
            found.retain(|result| {
                !result
                    .as_ref()
                    .is_err_and(|error| error.kind == ErrorKind::NotFound)
            });
        }
        found.into_iter().collect()
    }

    /// The streams whose name begins with `prefix`, except those that ended before `since_ms`.
    pub async fn with_prefix(
        call: &Call,
        group: &str,
        prefix: &str,
        since_ms: u64,
    ) -> ApiResult<Vec<Self>> {
        let mut streams = Vec::new();
        for ids in jobs_to_search(call, prefix, since_ms)
            .await?
            .chunks(limits::INSPECTED_JOBS)
        {
            let mut jobs = BatchJob::fetch(call, ids).await?;
            jobs.retain(BatchJob::is_from_gateway);
            for job in &jobs {
                let all = Self::of_job(call, job, group, Vec::new()).await?;
                streams.extend(
                    all.into_iter()
                        .filter(|one| one.name.starts_with(prefix) && one.last_ms >= since_ms),
                );
                ensure(
                    streams.len() <= MAX_STREAMS,
                    "logStreamNamePrefix",
                    "selects too many streams; give a longer one",
                )?;
            }
        }
        Ok(streams)
    }

    /// The key as text.
    pub fn id(&self) -> &str {
        self.name.rsplit('/').next().unwrap_or_default()
    }

    /// The time of an event whose line has this mark in the log's time index. It is the start of the mark's second, so that
    /// it doesn't lie in the future, but never outside the attempt.
    pub fn event_ms(&self, mark_ms: Option<u64>) -> u64 {
        let second_ms = mark_ms.map_or(0, |mark_ms| mark_ms - mark_ms % SECOND_MS);
        // The end of a running attempt is this machine's time, which may be behind the worker's.
        let latest_ms = if self.has_ended {
            self.last_ms
        } else {
            i64::MAX.unsigned_abs()
        };
        second_ms.min(latest_ms).max(self.first_ms)
    }

    /// Whether the attempt runs, and began in the present second.
    pub fn has_just_begun(&self) -> bool {
        !self.has_ended && self.first_ms / SECOND_MS == self.last_ms / SECOND_MS
    }

    async fn of_job(
        call: &Call,
        job: &BatchJob,
        group: &str,
        ranges: Vec<v1::IndexRange>,
    ) -> ApiResult<Vec<Self>> {
        if job.job.task_count == 1 {
            return Ok(Self::of_task(job, group));
        }
        let mut streams = Vec::new();
        let request = v1::ListTasksRequest {
            job_id: job.id.job,
            ranges,
            attempts: true,
            ..Default::default()
        };
        let add = |tasks: Vec<v1::Task>| {
            streams.extend(
                tasks
                    .into_iter()
                    .flat_map(|task| Self::of_task(&job.with_task(task), group)),
            );
            streams.len() <= MAX_STREAMS
        };
        call.grid.jobs().each_page_of_tasks(request, add).await?;
        Ok(streams)
    }

    fn of_task(job: &BatchJob, group: &str) -> Vec<Self> {
        let is_in_group = group == DEFAULT_GROUP || job.log_option("awslogs-group") == Some(group);
        let stream = |attempt: &v1::Attempt| {
            let first_ms = epoch_ms(attempt.start_time.or(attempt.create_time)).unwrap_or(0);
            let end_ms = epoch_ms(attempt.end_time)
                .unwrap_or_else(|| jiff::Timestamp::now().as_millisecond() as u64);
            Self {
                name: job.stream_name(attempt),
                key: [job.id.job, job.task.index, attempt.number.into()],
                first_ms,
                last_ms: end_ms.saturating_sub(1).max(first_ms),
                has_first_time: attempt.start_time.or(attempt.end_time).is_some(),
                has_ended: attempt.end_time.is_some(),
            }
        };
        job.task
            .attempts
            .iter()
            .filter(|_| is_in_group)
            .map(stream)
            .collect()
    }
}

async fn jobs_to_search(call: &Call, prefix: &str, since_ms: u64) -> ApiResult<Vec<JobId>> {
    let named = prefix
        .rsplit_once("/default/")
        .and_then(|(_, id)| id.split_once('-')?.0.parse().ok());
    if let Some(job) = named {
        return Ok(vec![JobId::whole(job)]);
    }
    let request = v1::ListJobsRequest {
        states: Status::job_states(None),
        ..Default::default()
    };
    let jobs = call
        .grid
        .jobs()
        .list_up_to(request, Some(SEARCHED_JOBS))
        .await?;
    let recent = jobs
        .iter()
        .filter(|job| epoch_ms(job.end_time).is_none_or(|end_ms| end_ms >= since_ms));
    Ok(recent.map(|job| JobId::whole(job.id)).collect())
}
