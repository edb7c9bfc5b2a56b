//! Clients that race to submit, change, cancel and read the same jobs, and the check of what they saw.
//!
//! Linearizability is local: a history has it if the calls on each job have it. So the clients move to a new job every
//! few seconds, which keeps each search small.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use anyhow::bail;
use client::Error;
use e2e::COORDINATORS;
use porcupine_rs::{CheckResult, Operation};
use proto::{
    ErrorReason,
    v1::{
        self, CancelJobRequest, GetJobRequest, JobSpec, ListJobsRequest, SetJobRequest,
        SubmitJobRequest,
    },
};
use tokio::{task::JoinSet, time::sleep};

use crate::{
    model::{Call, HeldJob, Job, operation},
    period::Period,
    random::Random,
    site::Site,
};

/// Each client knows one coordinator, so that followers and deposed leaders have to answer too.
const CLIENTS: u32 = 6;
/// The time that the clients spend on one job. It may be cancelled in the last fifth.
const TIME_PER_JOB: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_millis(1_500);
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
const LABEL: &str = "turn";

/// All calls, by the turn of the job that they were about.
#[derive(Default)]
pub struct History(BTreeMap<u64, Turn>);

#[derive(Default)]
struct Turn {
    /// The job's id, once a client has seen it.
    id: Option<u64>,
    operations: Vec<Operation<HeldJob>>,
}

/// The counts of a linearizable history.
pub struct Counts {
    pub jobs: usize,
    pub acknowledged_writes: usize,
    pub unanswered_writes: usize,
    pub reads: usize,
}

struct Client {
    number: u32,
    grid: client::Grid,
    random: Random,
    period: Arc<Period>,
    history: Arc<Mutex<History>>,
}

/// Runs the clients throughout the period.
pub async fn record(site: &Site<'_>, seed: u64, period: &Arc<Period>) -> anyhow::Result<History> {
    let history = Arc::<Mutex<History>>::default();
    let mut clients = JoinSet::new();
    for (number, coordinator) in (0..CLIENTS).zip(COORDINATORS.into_iter().cycle()) {
        let mut settings = site.client_settings(&[coordinator])?;
        settings.timeout = CALL_TIMEOUT;
        let grid = client::Grid::connect(settings)?;
        let random = Random::new(seed ^ u64::from(number + 1) << 32);
        clients.spawn(
            Client {
                number,
                grid,
                random,
                period: Arc::clone(period),
                history: Arc::clone(&history),
            }
            .run(),
        );
    }
    clients.join_all().await;
    Ok(std::mem::take(
        &mut history.lock().unwrap_or_else(PoisonError::into_inner),
    ))
}

impl Client {
    async fn run(mut self) {
        while self.period.lasts() {
            let elapsed = self.period.elapsed().div_duration_f64(TIME_PER_JOB);
            let turn = elapsed as u64;
            let may_cancel = elapsed.fract() > 0.8;
            let id = self.with_turn(turn, |turn| turn.id);
            let call_time = micros(&self.period);
            let (call, is_answered) = match (self.random.below(100), id) {
                (0..5, _) | (0..30, None) => self.submit(turn).await,
                (5..35, Some(id)) => self.set_priority(id).await,
                (35..40, Some(id)) if may_cancel => self.cancel(id).await,
                (0..90, Some(id)) => read(get(&self.grid, id).await),
                _ => read(find(&self.grid, turn).await),
            };
            let return_time = is_answered.then(|| micros(&self.period));
            // A read without an answer shows nothing.
            if is_answered || !matches!(call, Call::Read(_)) {
                self.with_turn(turn, |turn| {
                    turn.add(operation(self.number, call_time, return_time, call))
                });
            }
            sleep(self.random.time(0, 200)).await;
        }
    }

    async fn submit(&self, turn: u64) -> (Call, bool) {
        let spec = JobSpec {
            command: vec!["true".to_owned()],
            labels: labels(turn),
            hold: true,
            ..JobSpec::default()
        };
        let request = SubmitJobRequest {
            request_id: format!("turn-{turn}"),
            spec: Some(spec.into()),
        };
        let id = self
            .grid
            .jobs()
            .submit(request)
            .await
            .ok()
            .map(|job| job.id);
        (Call::Submit(id), id.is_some())
    }

    async fn set_priority(&mut self, job_id: u64) -> (Call, bool) {
        let priority = self.random.below(2_001) as i32 - 1_000;
        let request = SetJobRequest {
            job_id,
            priority: Some(priority),
            ..SetJobRequest::default()
        };
        let accepted = match self.grid.jobs().set(request).await {
            Ok(_) => Some(true),
            Err(Error::Refused(answer))
                if answer.reason == ErrorReason::JobEnded
                    || answer.reason == ErrorReason::JobNotFound =>
            {
                Some(false)
            }
            Err(_) => None,
        };
        (Call::SetPriority(priority, accepted), accepted.is_some())
    }

    async fn cancel(&self, job_id: u64) -> (Call, bool) {
        let cancelled = self
            .grid
            .jobs()
            .cancel(CancelJobRequest {
                job_id,
                ..CancelJobRequest::default()
            })
            .await;
        (Call::Cancel, cancelled.is_ok())
    }

    fn with_turn<T>(&self, turn: u64, act: impl FnOnce(&mut Turn) -> T) -> T {
        act(self
            .history
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .0
            .entry(turn)
            .or_default())
    }
}

impl Turn {
    fn add(&mut self, operation: Operation<HeldJob>) {
        if let Call::Submit(Some(id)) | Call::Read(Some(Job { id, .. })) = operation.op {
            self.id.get_or_insert(id);
        }
        self.operations.push(operation);
    }
}

impl History {
    /// Adds a last read of every job, so that a write that was lost later breaks the history too.
    pub async fn read_all(&mut self, grid: &client::Grid, period: &Period) -> anyhow::Result<()> {
        let call_time = micros(period);
        let request = ListJobsRequest {
            all: true,
            ..ListJobsRequest::default()
        };
        let all = grid.jobs().list_up_to(request, None).await?;
        for (number, turn) in &mut self.0 {
            let labels = labels(*number);
            let jobs: Vec<Job> = all
                .iter()
                .filter(|job| job.labels == labels)
                .map(seen)
                .collect();
            // A second job of one turn is a read that the model can't explain.
            for job in jobs
                .iter()
                .copied()
                .map(Some)
                .chain(jobs.is_empty().then_some(None))
            {
                turn.add(operation(
                    CLIENTS,
                    call_time,
                    Some(micros(period)),
                    Call::Read(job),
                ));
            }
        }
        Ok(())
    }

    /// Checks the calls on each job. For the first that aren't linearizable, writes Porcupine's diagram to `evidence`.
    pub fn check(&self, evidence: &Path) -> anyhow::Result<Counts> {
        for (number, Turn { operations, .. }) in &self.0 {
            match porcupine_rs::check_operations_timeout(operations, CHECK_TIMEOUT) {
                CheckResult::Ok => {}
                CheckResult::Unknown => {
                    bail!("the checker found no verdict on turn {number} within {CHECK_TIMEOUT:?}")
                }
                CheckResult::Illegal => {
                    let diagram = evidence.join("history.html");
                    let (_, info) = porcupine_rs::check_operations_info(operations);
                    porcupine_rs::visualize_path::<HeldJob>(&info, &diagram)?;
                    bail!(
                        "the calls of turn {number} are not linearizable; see {}",
                        diagram.display()
                    );
                }
            }
        }
        let all = || self.0.values().flat_map(|turn| &turn.operations);
        let reads = all().filter(|one| matches!(one.op, Call::Read(_))).count();
        let unanswered_writes = all().filter(|one| one.return_time == i64::MAX).count();
        let acknowledged_writes = all().count() - reads - unanswered_writes;
        Ok(Counts {
            jobs: self.0.len(),
            acknowledged_writes,
            unanswered_writes,
            reads,
        })
    }
}

async fn get(grid: &client::Grid, job_id: u64) -> Result<Option<Job>, Error> {
    match grid
        .jobs()
        .get(GetJobRequest {
            job_id,
            last: false,
        })
        .await
    {
        Err(Error::Refused(answer)) if answer.reason == "JOB_NOT_FOUND" => Ok(None),
        result => result.map(|job| Some(seen(&job))),
    }
}

/// The newest job of a turn.
async fn find(grid: &client::Grid, turn: u64) -> Result<Option<Job>, Error> {
    let request = ListJobsRequest {
        all: true,
        labels: labels(turn),
        ..ListJobsRequest::default()
    };
    Ok(grid
        .jobs()
        .list_up_to(request, Some(1))
        .await?
        .first()
        .map(seen))
}

fn read(result: Result<Option<Job>, Error>) -> (Call, bool) {
    let is_answered = result.is_ok();
    (Call::Read(result.unwrap_or_default()), is_answered)
}

fn seen(job: &v1::Job) -> Job {
    Job {
        id: job.id,
        priority: job.priority,
        is_cancelled: job.state() == v1::JobState::Cancelled,
    }
}

fn labels(turn: u64) -> BTreeMap<String, String> {
    BTreeMap::from([(LABEL.to_owned(), turn.to_string())])
}

fn micros(period: &Period) -> i64 {
    period.elapsed().as_micros() as i64
}
