//! Dispatch of ordinary tasks beside 64 reservations whose parts of their limits are lent.

use std::time::{Duration, Instant};

use anyhow::ensure;
use e2e::Options;
use proto::v1::{self, JobSpec};
use tokio::time::sleep;

use super::{
    TIMEOUT,
    dispatch::{Queue, SESSIONS, SHALLOW, SLOTS},
    shrunk,
    waiting::write_all,
};
use crate::{
    figure::{Bar, Figure, median},
    load::{Fleet, Loaded, carry, clients},
};

/// The bound of this module's figure.
pub const RATIO: Bar = Bar::at_least("dispatch_lent_ratio", "tasks/s", 0.9, 1.0);

const QUEUES: usize = proto::limits::RESERVATIONS;
/// Rounds of measuring without them and with them, so that a drift of the machine's speed affects both.
const ROUNDS: u64 = 3;
/// The one real worker, which has one CPU.
const WORKER: &str = "worker-1";
/// Tasks that end at once. They give a job a mean that the tasks which the rounds cancel hardly raise.
const QUICK_TASKS: u64 = 8;

/// Each of 64 queues runs one task at a time. Its first job needs the whole of the real worker, on which the later tasks of
/// all queues sleep.
pub fn measure() -> anyhow::Result<Vec<Figure>> {
    let grid = Loaded::start_with(Options {
        workers: 1,
        cpus: 1,
        ..Options::default()
    })?;
    carry(measure_on(&grid))
}

async fn measure_on(grid: &Loaded) -> anyhow::Result<Vec<Figure>> {
    let (_, leader) = grid.leader()?;
    let client = grid.client()?;
    let mut submitter = clients::connect(grid, 1).await?.remove(0);

    write_all(&client, (0..=QUEUES).map(limited_queue)).await?;
    let borrowers = (0..=QUEUES).map(borrower).collect();
    let borrowers = clients::submit_all(&mut submitter, borrowers).await?;
    await_sleepers(&client, &borrowers, 0).await?;

    let fleet = Fleet::start(grid, SESSIONS, SLOTS, TIMEOUT).await?;
    let mut queue = Queue::new(submitter.clone(), &fleet);
    let mut without = Vec::new();
    let mut with = Vec::new();
    for round in 0..shrunk(ROUNDS) {
        without.extend(queue.windows(&fleet, leader, SHALLOW).await?.rates);

        // A further queue has no holder, and its sleeper keeps the worker from ever being free.
        let holders = (1..=QUEUES).map(holder).collect();
        let holders = clients::submit_all(&mut submitter, holders).await?;
        lend_parts(&client, &borrowers, round).await?;
        check_reservations(&client, &holders).await?;
        with.extend(queue.windows(&fleet, leader, SHALLOW).await?.rates);

        write_all(&client, holders.iter().map(|job| cancel(job, Vec::new()))).await?;
    }
    Ok(vec![RATIO.against(&with, median(without))])
}

fn limited_queue(number: usize) -> v1::CreateQueueRequest {
    v1::CreateQueueRequest {
        name: format!("limited-{number}"),
        settings: Some(v1::QueueSettings {
            max_running: Some(1),
            patience: Duration::from_secs(1).try_into().ok(),
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn borrower(number: usize) -> JobSpec {
    let script = format!("test $MILLGRID_TASK_INDEX -lt {QUICK_TASKS} || exec sleep 3600");
    let array = clients::array(format!("borrower-{number}"), QUICK_TASKS + ROUNDS + 2);
    JobSpec {
        command: vec!["sh".to_owned(), "-c".to_owned(), script],
        ..on_real_worker(array, number, 10)
    }
}

fn holder(number: usize) -> JobSpec {
    JobSpec {
        priority: 1,
        ..on_real_worker(clients::job(format!("holder-{number}")), number, 1_000)
    }
}

fn on_real_worker(spec: JobSpec, queue: usize, cpu_milli: u64) -> JobSpec {
    JobSpec {
        queue: limited_queue(queue).name,
        resources: Some(v1::Resources {
            cpu_milli,
            memory_mib: 4,
            ..Default::default()
        }),
        constraints: vec![v1::Constraint {
            label: proto::constraint::WORKER_LABEL.to_owned(),
            values: vec![WORKER.to_owned()],
            ..Default::default()
        }],
        ..spec
    }
}

/// Ends the sleeping task of each queue that has a holder, and waits until the next one has borrowed its part.
async fn lend_parts(
    client: &client::Grid,
    borrowers: &[v1::Job],
    round: u64,
) -> anyhow::Result<()> {
    let sleeper = v1::IndexRange {
        first: QUICK_TASKS + round,
        last: QUICK_TASKS + round,
        step: 1,
    };

    let lending = &borrowers[1..];
    write_all(client, lending.iter().map(|job| cancel(job, vec![sleeper]))).await?;
    await_sleepers(client, lending, round + 1).await
}

fn cancel(job: &v1::Job, ranges: Vec<v1::IndexRange>) -> v1::CancelJobRequest {
    v1::CancelJobRequest {
        job_id: job.id,
        ranges,
        ..Default::default()
    }
}

/// Waits until each job runs the task after its quick and its `cancelled` ones.
async fn await_sleepers(
    client: &client::Grid,
    jobs: &[v1::Job],
    cancelled: u64,
) -> anyhow::Result<()> {
    let start = Instant::now();
    for job in jobs {
        loop {
            let request = v1::GetJobRequest {
                job_id: job.id,
                last: false,
            };
            let tasks = client.jobs().get(request).await?.tasks.unwrap_or_default();
            if (tasks.succeeded, tasks.cancelled, tasks.running) == (QUICK_TASKS, cancelled, 1) {
                break;
            }

            ensure!(start.elapsed() < TIMEOUT, "job {} has {tasks:?}", job.id);
            sleep(Duration::from_millis(100)).await;
        }
    }
    Ok(())
}

async fn check_reservations(client: &client::Grid, holders: &[v1::Job]) -> anyhow::Result<()> {
    for job in holders {
        let request = v1::ExplainJobRequest {
            job_id: job.id,
            index: None,
        };
        let summary = client.jobs().explain(request).await?.summary;
        ensure!(summary.contains("reserv"), "no reservation: {summary}");
    }
    Ok(())
}
