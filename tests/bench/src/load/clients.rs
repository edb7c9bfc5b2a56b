//! Many clients that call one after the other, each over a connection of its own.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use super::{connection::Connection, grid::Loaded};
use anyhow::Context;
use proto::v1::{
    IndexRange, Job, JobSpec, SubmitJobsRequest, TaskArray, job_service_client::JobServiceClient,
};
use tokio::{task::JoinSet, time::sleep};

/// A client of jobs.
pub type Jobs = JobServiceClient<Connection>;

/// Connects `count` clients, spread over the coordinators.
pub async fn connect(grid: &Loaded, count: usize) -> anyhow::Result<Vec<Jobs>> {
    connect_to(grid, 0..count).await
}

/// Connects a client to the coordinator of each number.
pub async fn connect_to(
    grid: &Loaded,
    numbers: impl Iterator<Item = usize>,
) -> anyhow::Result<Vec<Jobs>> {
    let mut clients = Vec::new();
    for number in numbers {
        let (connection, origin) = grid.connection(number).await?;
        clients.push(JobServiceClient::with_origin(connection, origin));
    }
    Ok(clients)
}

/// A job of one task that does nothing.
pub fn job(name: String) -> JobSpec {
    JobSpec {
        name,
        command: vec!["/bin/true".to_owned()],
        ..JobSpec::default()
    }
}

/// An array of so many such tasks.
pub fn array(name: String, tasks: u64) -> JobSpec {
    let ranges = vec![IndexRange {
        first: 0,
        last: tasks - 1,
        step: 1,
    }];
    JobSpec {
        array: Some(TaskArray { ranges, rows: None }),
        ..job(name)
    }
}

/// Submits jobs in one call.
pub async fn submit_all(client: &mut Jobs, specs: Vec<JobSpec>) -> anyhow::Result<Vec<Job>> {
    let request = SubmitJobsRequest {
        request_id: String::new(),
        specs,
        edges: Vec::new(),
    };
    Ok(client
        .submit_jobs(request)
        .await
        .context("a submit was refused")?
        .into_inner()
        .jobs)
}

/// Lets every client call again and again: answered calls a second in each of `windows` spans of so long, after a
/// first one that doesn't count; and what the calls gave.
pub async fn rates<T, F, A>(
    grid: &Loaded,
    clients: &[Jobs],
    windows: usize,
    span: Duration,
    call: F,
) -> anyhow::Result<(Vec<f64>, Vec<T>)>
where
    T: Send + 'static,
    F: Fn(Jobs, u64) -> A + Send + Clone + 'static,
    A: Future<Output = Result<T, tonic::Status>> + Send,
{
    let callers = Callers::start(clients, call);
    callers.rate(span / 2).await;
    let mut rates = Vec::new();
    let (leader, _) = grid.leader()?;
    let rounds = || {
        let of = |name: &str| grid.metric(&leader, name);
        Ok::<_, anyhow::Error>((
            of("millgrid_read_rounds_total")?,
            of("millgrid_entries_proposed_total")?,
        ))
    };
    let rounds_before = rounds()?;
    let meter = grid.meter()?;
    let begun = callers.answered();
    for _ in 0..windows {
        rates.push(callers.rate(span).await);
    }
    let calls = (callers.answered() - begun) as f64;
    let rounds = rounds()?;
    eprintln!(
        "  {calls} calls in {} rounds of reading and {} entries; {}",
        rounds.0 - rounds_before.0,
        rounds.1 - rounds_before.1,
        meter.each(calls)?
    );
    Ok((rates, callers.stop().await?))
}

/// Clients that each make one call after the other, until they are stopped.
pub struct Callers<T> {
    answered: Arc<AtomicU64>,
    over: Arc<AtomicBool>,
    loops: JoinSet<Result<Vec<T>, tonic::Status>>,
}

impl<T: Send + 'static> Callers<T> {
    /// Starts the clients. `call` gets a client and a number that no other call has.
    pub fn start<C, F, A>(clients: &[C], call: F) -> Self
    where
        C: Clone + Send + 'static,
        F: Fn(C, u64) -> A + Send + Clone + 'static,
        A: Future<Output = Result<T, tonic::Status>> + Send,
    {
        let mut callers = Self {
            answered: Arc::default(),
            over: Arc::default(),
            loops: JoinSet::new(),
        };
        let numbers = Arc::new(AtomicU64::new(0));
        for client in clients {
            let client = client.clone();
            let call = call.clone();
            let numbers = Arc::clone(&numbers);
            let answered = Arc::clone(&callers.answered);
            let over = Arc::clone(&callers.over);
            callers.loops.spawn(async move {
                let mut results = Vec::new();
                while !over.load(Ordering::Relaxed) {
                    let number = numbers.fetch_add(1, Ordering::Relaxed);
                    results.push(call(client.clone(), number).await?);
                    answered.fetch_add(1, Ordering::Relaxed);
                }
                Ok(results)
            });
        }
        callers
    }

    fn answered(&self) -> u64 {
        self.answered.load(Ordering::Relaxed)
    }

    /// The answered calls a second during the next `span`.
    pub async fn rate(&self, span: Duration) -> f64 {
        let start = Instant::now();
        let before = self.answered();
        sleep(span).await;
        (self.answered() - before) as f64 / start.elapsed().as_secs_f64()
    }

    /// Waits for the open calls, and returns the results of all.
    pub async fn stop(mut self) -> anyhow::Result<Vec<T>> {
        self.over.store(true, Ordering::Relaxed);
        let mut results = Vec::new();
        while let Some(ended) = self.loops.join_next().await {
            results.extend(ended?.context("a call was refused")?);
        }
        Ok(results)
    }
}
