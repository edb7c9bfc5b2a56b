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
    let job = grid
        .jobs()
        .get(GetJobRequest {
            job_id: id,
            ..GetJobRequest::default()
        })
        .await?;
    // The first page of tasks is taken as a sample of a long array.
    let tasks = grid
        .jobs()
        .list_tasks(ListTasksRequest {
            job_id: id,
            ..ListTasksRequest::default()
        })
        .await?
        .tasks;
    let ran: Vec<f64> = tasks
        .iter()
        .map(|task| task.seconds)
        .filter(|seconds| *seconds > 0.0)
        .collect();
    if ran.is_empty() {
        return Ok(None);
    }
    let seconds = ran.iter().sum::<f64>() / ran.len() as f64;
    let Resources {
        cpu_milli,
        memory_mib,
        ..
    } = job.spec.and_then(|spec| spec.resources).unwrap_or_default();
    let submitted = times::between(begin, times::moment(job.create_time).unwrap_or(begin));
    Ok(Some(Job {
        submit_ms: u64::try_from(submitted.as_millis()).unwrap_or_default(),
        tasks: u32::try_from(job.task_count).unwrap_or(u32::MAX),
        cpu_milli: if cpu_milli == 0 {
            ONE_CPU_MILLI
        } else {
            cpu_milli
        },
        memory_mib,
        run_ms: (seconds * 1e3) as u64,
        queue: job.queue,
    }))
}
