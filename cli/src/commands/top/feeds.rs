//! The feeds that keep the model of `top` current: streams for jobs and logs, repeated reads for the rest.

use std::{cell::RefCell, convert::Infallible, time::Duration};

use cli_base::tracking::live_list::{self, LiveJobList};
use client::{Error, Grid};
use proto::v1::{
    GetJobRequest, JobState, ListJobsRequest, ListPoolsRequest, ListTasksRequest, ReadLogsRequest,
};
use tokio::time::sleep;

use super::model::{Model, OpenedJob};

/// Jobs in the list.
pub const LISTED_JOBS: usize = 200;
/// Tasks in the list of a job, and the calls that may be made to find them.
const LISTED_TASKS: usize = 500;
const TASK_PAGES: usize = 50;
/// A log is read from so many bytes before the end of each stream.
const LOG_BYTES: i64 = 64 << 10;
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Everyone's jobs that the caller may see.
pub fn filter(active_only: bool) -> ListJobsRequest {
    let active = [JobState::Waiting, JobState::Queued, JobState::Running].map(i32::from);
    ListJobsRequest {
        all: true,
        states: if active_only {
            active.to_vec()
        } else {
            Vec::new()
        },
        ..Default::default()
    }
}

/// Follows the jobs.
pub async fn jobs(
    grid: &Grid,
    active_only: bool,
    board: &RefCell<LiveJobList>,
) -> Result<Infallible, Error> {
    live_list::follow(grid, &filter(active_only), LISTED_JOBS, board).await
}

/// Follows queues, workers and pools through any outage, until the grid refuses.
pub async fn grid(grid: &Grid, model: &RefCell<Model>) -> Result<Infallible, Error> {
    loop {
        sleep(POLL_INTERVAL).await;
        match read_grid(grid, model).await {
            Err(error) if !live_list::is_outage(&error) => return Err(error),
            _ => {}
        }
    }
}

/// Reads queues, workers and pools once.
pub async fn read_grid(grid: &Grid, model: &RefCell<Model>) -> Result<(), Error> {
    let pools = grid.workers().pools(ListPoolsRequest::default());
    let (queues, workers, pools) =
        tokio::try_join!(grid.queues().all(), grid.workers().all(), pools)?;
    model.borrow_mut().set_grid(&queues, &workers, &pools.pools);
    Ok(())
}

/// Follows what the user has opened. A refusal is shown, and ends nothing.
pub async fn opened(grid: &Grid, opened: Option<OpenedJob>, model: &RefCell<Model>) -> Infallible {
    let report = |result: Result<(), Error>| {
        let mut model = model.borrow_mut();
        (model.refusal, model.changed) = (result.err().map(|error| error.to_string()), true);
    };
    match opened {
        Some(OpenedJob {
            job_id,
            log: Some(index),
            ..
        }) => report(follow_log(grid, job_id, index, model).await),
        Some(opened) => loop {
            report(read_job(grid, opened, model).await);
            sleep(POLL_INTERVAL).await;
        },
        None => {}
    }
    std::future::pending().await
}

async fn read_job(
    grid: &Grid,
    OpenedJob { job_id, only, .. }: OpenedJob,
    model: &RefCell<Model>,
) -> Result<(), Error> {
    let job = grid
        .jobs()
        .get(GetJobRequest {
            job_id,
            last: false,
        })
        .await?;
    let mut request = ListTasksRequest {
        job_id,
        states: only.into_iter().map(i32::from).collect(),
        ..Default::default()
    };
    let mut tasks = Vec::new();
    for _ in 0..TASK_PAGES {
        request.page_size = (LISTED_TASKS - tasks.len()) as u32;
        let page = grid.jobs().list_tasks(request.clone()).await?;
        tasks.extend(page.tasks);
        request.page_token = page.next_page_token;
        if tasks.len() >= LISTED_TASKS || request.page_token.is_empty() {
            break;
        }
    }
    model
        .borrow_mut()
        .set_job(job, &tasks, !request.page_token.is_empty());
    Ok(())
}

async fn follow_log(
    grid: &Grid,
    job_id: u64,
    index: u64,
    model: &RefCell<Model>,
) -> Result<(), Error> {
    let stdout_offset = -LOG_BYTES;
    let stderr_offset = -LOG_BYTES;
    let mut logs = grid.jobs().logs(ReadLogsRequest {
        job_id,
        index,
        stdout_offset,
        stderr_offset,
        follow: true,
        copies: true,
        ..Default::default()
    });
    while let Some(piece) = logs.next().await? {
        model.borrow_mut().log.add(&piece);
        model.borrow_mut().changed = true;
        // A task that floods its log must not keep keys waiting.
        tokio::task::yield_now().await;
    }
    model.borrow_mut().log.remark("the task has ended");
    Ok(())
}
