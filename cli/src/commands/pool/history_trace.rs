//! The grid's own jobs as a trace.

use std::time::{Duration, SystemTime};

use cli_base::{failure::Failure, view::times};
use client::Grid;
use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use pool_sim::{Job, Trace};
use proto::v1::{GetJobRequest, JobState, ListJobsRequest, ListTasksRequest, Resources};

/// The most jobs that are read, newest first.
const REPLAYED_JOBS: usize = 10_000;
/// Jobs that are asked for at one time.
const PARALLEL_CALLS: usize = 16;
/// The default cpu request of a task.
const ONE_CPU_MILLI: u64 = 1_000;

/// Jobs that were submitted within this time and have ended, with what they asked for and how long their tasks ran.
pub async fn trace(grid: &Grid, since: Duration) -> Result<Trace, Failure> {
    let begin = SystemTime::now()
        .checked_sub(since)
        .unwrap_or(SystemTime::UNIX_EPOCH);
    let request = ListJobsRequest {
        all: true,
        states: vec![JobState::Succeeded.into(), JobState::Failed.into()],
        created_after: Some(begin.into()),
        ..ListJobsRequest::default()
    };
    let jobs = grid.jobs().list_up_to(request, Some(REPLAYED_JOBS)).await?;
    let begin = jobs
        .iter()
        .filter_map(|job| times::moment(job.create_time))
        .min()
        .unwrap_or_default();
    let numbers: Vec<u64> = jobs.iter().map(|job| job.id).collect();
    let read = numbers.into_iter().map(|number| one(grid, number, begin));
    let jobs: Vec<Option<Job>> = stream::iter(read)
        .buffered(PARALLEL_CALLS)
        .try_collect()
        .await?;
    let jobs: Vec<Job> = jobs.into_iter().flatten().collect();
    if jobs.is_empty() {
        return Err(
            Failure::not_found("no job submitted in that period has run and finished")
                .hint("pass a longer `--history`"),
        );
    }
    Trace::new(jobs).map_err(|malformed| Failure::usage("history", malformed))
}

/// One job of the trace; `None` if none of its tasks ran.
async fn one(grid: &Grid, id: u64, begin: Timestamp) -> Result<Option<Job>, Failure> {
    let request = GetJobRequest {
        job_id: id,
        ..GetJobRequest::default()
    };
    let job = grid.jobs().get(request).await?;
    let Some(seconds) = mean_run_seconds(grid, id).await? else {
        return Ok(None);
    };

    let resources: Resources = job.spec.and_then(|spec| spec.resources).unwrap_or_default();
    let cpu_milli = match resources.cpu_milli {
        0 => ONE_CPU_MILLI,
        requested => requested,
    };

    let create_time = times::moment(job.create_time).unwrap_or(begin);
    let since_begin = times::between(begin, create_time);

    Ok(Some(Job {
        submit_ms: u64::try_from(since_begin.as_millis()).unwrap_or_default(),
        tasks: u32::try_from(job.task_count).unwrap_or(u32::MAX),
        cpu_milli,
        memory_mib: resources.memory_mib,
        run_ms: (seconds * 1e3) as u64,
        queue: job.queue,
    }))
}

/// The mean run time of a job's tasks that ran. The first page of tasks is taken as a sample of a long array.
async fn mean_run_seconds(grid: &Grid, job_id: u64) -> Result<Option<f64>, Failure> {
    let request = ListTasksRequest {
        job_id,
        ..ListTasksRequest::default()
    };
    let page = grid.jobs().list_tasks(request).await?;

    let mut run_times: Vec<f64> = page.tasks.iter().map(|task| task.seconds).collect();
    run_times.retain(|seconds| *seconds > 0.0);
    if run_times.is_empty() {
        return Ok(None);
    }

    let total: f64 = run_times.iter().sum();
    Ok(Some(total / run_times.len() as f64))
}
