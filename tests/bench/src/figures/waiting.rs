//! Dispatch of ordinary tasks while multi-node jobs wait and schedules are set.

use std::time::Duration;

use anyhow::ensure;
use proto::v1::{self, JobSpec};
use tokio::task::JoinSet;

use super::{
    TIMEOUT,
    dispatch::{Queue, SESSIONS, SHALLOW, SLOTS},
    shrunk,
};
use crate::{
    figure::{Bar, Figure, median},
    load::{Fleet, Loaded, check, clients},
};

/// The bound of this module's figure.
pub const RATIO: Bar = Bar::at_least("dispatch_waiting_ratio", "tasks/s", 0.9, 1.0);

const MULTI_NODE_JOBS: u32 = 100;
const SCHEDULES: u32 = 1_000;
/// Rounds of measuring without them and with them, so that a drift of the machine's speed affects both.
const ROUNDS: u64 = 3;

/// The multi-node jobs are ahead in the queue. Each has a shape of its own, which fits on every worker, and needs more
/// nodes than there are workers.
pub async fn measure(grid: &Loaded) -> anyhow::Result<Vec<Figure>> {
    let (_, leader) = grid.leader()?;
    let client = grid.client()?;
    let mut submitter = clients::connect(grid, 1).await?.remove(0);
    let labels = [(proto::gang::LABEL.to_owned(), "on".to_owned())].into();
    let fleet = Fleet::start_labelled(grid, SESSIONS, SLOTS, labels, TIMEOUT).await?;
    let mut queue = Queue::new(submitter.clone(), &fleet);
    let mut without = Vec::new();
    let mut with = Vec::new();
    for _ in 0..shrunk(ROUNDS) {
        without.extend(queue.windows(&fleet, leader, SHALLOW).await?.rates);

        let jobs = clients::submit_all(
            &mut submitter,
            (1..=MULTI_NODE_JOBS).map(multi_node_job).collect(),
        )
        .await?;
        write_all(&client, (0..SCHEDULES).map(schedule)).await?;
        with.extend(queue.windows(&fleet, leader, SHALLOW).await?.rates);

        for job in &jobs {
            let job = client
                .jobs()
                .get(v1::GetJobRequest {
                    job_id: job.id,
                    last: false,
                })
                .await?;
            ensure!(
                job.state() == v1::JobState::Queued,
                "multi-node job {} isn't waiting: {:?}",
                job.id,
                job.state()
            );
        }
        write_all(
            &client,
            jobs.iter().map(|job| v1::CancelJobRequest {
                job_id: job.id,
                ..Default::default()
            }),
        )
        .await?;
        let delete = |number| v1::DeleteScheduleRequest {
            name: schedule(number).name,
            ..Default::default()
        };
        write_all(&client, (0..SCHEDULES).map(delete)).await?;
        queue.keep(&fleet, SHALLOW, Duration::from_secs(1)).await?;
    }
    fleet.drain(grid).await?;
    check::ends(grid, submitter, fleet.quiet(TIMEOUT).await?.accepted).await?;
    Ok(vec![RATIO.against(&with, median(without))])
}

fn multi_node_job(number: u32) -> JobSpec {
    let resources = Some(v1::Resources {
        cpu_milli: u64::from(number) * 10,
        ..Default::default()
    });
    JobSpec {
        nodes: SESSIONS as u32 + number,
        resources,
        ..clients::job(format!("nodes-{number}"))
    }
}

/// A schedule whose slots are on leap days, so that it adds no work of its own.
fn schedule(number: u32) -> v1::SetScheduleRequest {
    v1::SetScheduleRequest {
        name: format!("schedule-{number}"),
        cron: format!("{} {} 29 2 *", number % 60, number / 60),
        specs: vec![clients::job(String::new())],
        ..Default::default()
    }
}

/// Makes these calls, a hundred at a time.
pub async fn write_all<R: proto::methods::Unary + Sync>(
    client: &client::Grid,
    requests: impl Iterator<Item = R>,
) -> anyhow::Result<()> {
    let mut calls = JoinSet::new();
    for request in requests {
        if calls.len() >= 100 {
            calls.join_next().await.transpose()?.transpose()?;
        }
        let client = client.clone();
        calls.spawn(async move { client.unary("", &request).await.map(drop) });
    }
    Ok(calls
        .join_all()
        .await
        .into_iter()
        .collect::<Result<(), _>>()?)
}
