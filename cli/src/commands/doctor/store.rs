//! The checks of `--s3`: the store's requests from this machine, and a tiny job on each worker.
//!
//! A worker has its own endpoint and key, and only a job uses them as jobs do.

use std::time::Duration;

use cli_base::{
    connection::{
        context::{self, Context},
        s3::{Location, probe::Probe},
    },
    grammar::duration::proto_duration,
    view::{
        finding::{Finding, Judgement},
        outcome::job_ended,
    },
};
use futures::future::join_all;
use proto::{
    constraint::WORKER_LABEL,
    v1::{
        CancelJobRequest, Cause, Constraint, FaultKind, GetWorkerRequest, Input, JobSpec, JobState,
        ListProgressRequest, ListTasksRequest, Output, PlanJobsRequest, RemoveJobRequest,
        Resources, SubmitJobRequest, WaitReason, Worker, WorkerState,
    },
};
use tokio::time::{Instant, sleep};

use super::CALL_TIMEOUT;

const NAME: &str = "S3 on workers";
/// The most workers that get a job.
const MAX_WORKERS: usize = 16;
/// The time for which a job is awaited.
const JOB_TIMEOUT: Duration = Duration::from_secs(20);
/// If `doctor` is interrupted, the grid ends its jobs after this time.
const JOB_TIME_LIMIT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Little, so that the job fits beside others.
const JOB_CPU_MILLI: u64 = 100;

/// The result of one worker's job.
enum Verdict {
    Works,
    /// The worker can't read or publish, for this reason.
    Fails(String),
    /// The job shows nothing about S3, for this reason.
    Unknown(String),
}

/// Tries the store below `prefix`, and deletes what was written.
pub async fn findings(context: &Context, prefix: &Location) -> Vec<Finding> {
    let store = context.s3().await;
    let mut probe = Probe::new(&store, prefix);
    let mut findings = probe.findings().await;

    // A fault of the store would fail on every worker.
    let is_usable = findings
        .iter()
        .all(|finding| finding.judgement != Judgement::Wrong);
    if is_usable {
        findings.extend(on_workers(context, &mut probe).await);
    }

    findings.extend(probe.clean_up().await);
    findings
}

/// The finding about the workers' access; `None` if the grid doesn't answer, which other findings explain.
async fn on_workers(context: &Context, probe: &mut Probe<'_>) -> Option<Finding> {
    let grid = context.grid().ok()?;
    let mut workers = briefly(&grid).workers().all().await.ok()?;
    workers
        .retain(|worker| worker.state() == WorkerState::Ready || reported_fault(worker).is_some());
    if workers.is_empty() {
        return Some(Finding::doubtful(
            NAME,
            "not checked, since no worker is ready",
            "try again while one is",
        ));
    }

    let ready_count = workers.len();
    workers.sort_by_key(|worker| worker.running);
    workers.truncate(MAX_WORKERS);

    let sample = probe.sample();
    let mut jobs = Vec::new();
    for (number, worker) in workers.iter().enumerate() {
        let copy = probe.reserve(&format!("worker-{number}"));
        let spec = JobSpec {
            queue: context.config.queue.clone().unwrap_or_default(),
            ..copy_job(&worker.name, &sample, &copy)
        };
        jobs.push(check_worker(&grid, worker, spec));
    }
    let verdicts = join_all(jobs).await;

    let names = workers.iter().map(|worker| worker.name.as_str());
    Some(judge(names.zip(verdicts).collect(), ready_count))
}

/// A worker that reports a fault of S3 gets no such job. It may first notice the fault through this one.
async fn check_worker(grid: &client::Grid, worker: &Worker, spec: JobSpec) -> Verdict {
    if let Some(verdict) = reported_fault(worker) {
        return verdict;
    }

    let verdict = run_job(grid, spec).await;
    let request = GetWorkerRequest {
        name: worker.name.clone(),
    };
    let after = briefly(grid).workers().get(request).await.ok();
    after.as_ref().and_then(reported_fault).unwrap_or(verdict)
}

fn reported_fault(worker: &Worker) -> Option<Verdict> {
    let fault = worker
        .faults
        .iter()
        .find(|fault| fault.kind() == FaultKind::S3)?;
    Some(Verdict::Fails(fault.reason.clone()))
}

/// A job that reads `sample` on this worker, and publishes `copy`. That has two parts, for which a store may need more
/// requests.
fn copy_job(worker: &str, sample: &Location, copy: &Location) -> JobSpec {
    let url = copy.to_string();
    let (prefix, file) = url.rsplit_once('/').unwrap_or_default();

    JobSpec {
        name: "millgrid-doctor".to_owned(),
        command: ["truncate", "-s", "9M", file].map(str::to_owned).into(),
        inputs: vec![Input {
            source: sample.to_string(),
            path: "sample".to_owned(),
            ..Input::default()
        }],
        outputs: vec![Output {
            glob: file.to_owned(),
            prefix: format!("{prefix}/"),
            ..Output::default()
        }],
        constraints: vec![Constraint {
            label: WORKER_LABEL.to_owned(),
            values: vec![worker.to_owned()],
            ..Constraint::default()
        }],
        resources: Some(Resources {
            cpu_milli: JOB_CPU_MILLI,
            ..Resources::default()
        }),
        at_most_once: true,
        total_time_limit: Some(proto_duration(JOB_TIME_LIMIT)),
        ..JobSpec::default()
    }
}

/// Submits a job, judges it, and removes it.
async fn run_job(grid: &client::Grid, mut spec: JobSpec) -> Verdict {
    match needs_eviction(grid, &spec).await {
        Ok(false) => {}
        Ok(true) => return Verdict::Unknown("it is full, and a check evicts no task".to_owned()),
        Err(error) => return Verdict::Unknown(error.to_string()),
    }

    // The worker may fill up before the job arrives.
    spec.constraints.push(Constraint::never_preempt());
    let request = SubmitJobRequest {
        spec: Some(spec.into()),
        ..SubmitJobRequest::default()
    };
    let job_id = match briefly(grid).jobs().submit(request).await {
        Ok(job) => job.id,
        Err(error) => return Verdict::Unknown(error.to_string()),
    };

    let verdict = match wait(grid, job_id, JOB_TIMEOUT).await {
        Some(JobState::Succeeded) => Ok(Verdict::Works),
        Some(_) => judge_failed(grid, job_id).await,
        None => judge_unfinished(grid, job_id).await,
    };

    remove(grid, job_id).await;
    verdict.unwrap_or_else(|error| Verdict::Unknown(error.to_string()))
}

/// Whether a job would evict a task, now or when its protection ends. Grids that ignore [`Constraint::never_preempt`] tell
/// that too.
async fn needs_eviction(grid: &client::Grid, spec: &JobSpec) -> Result<bool, client::Error> {
    let request = PlanJobsRequest {
        specs: vec![spec.clone()],
        edges: Vec::new(),
    };
    let mut planned = briefly(grid).jobs().plan(request).await?;
    let plan = planned.plans.pop().unwrap_or_default();

    let evicts_later = plan
        .reasons
        .iter()
        .any(|one| one.reason() == WaitReason::Preempting);
    Ok(plan.victims > 0 || evicts_later)
}

/// The state in which a job has ended; `None` if it doesn't end in time.
async fn wait(grid: &client::Grid, job_id: u64, timeout: Duration) -> Option<JobState> {
    let deadline = Instant::now() + timeout;
    let grid = grid.until(deadline);
    while Instant::now() < deadline {
        let job = context::job(&grid, job_id).await.ok()?;
        if job_ended(&job) {
            return Some(job.state());
        }
        sleep(POLL_INTERVAL).await;
    }
    None
}

async fn judge_failed(grid: &client::Grid, job_id: u64) -> Result<Verdict, client::Error> {
    let request = ListTasksRequest {
        job_id,
        ..ListTasksRequest::default()
    };
    let page = briefly(grid).jobs().list_tasks(request).await?;
    let task = page.tasks.into_iter().next().unwrap_or_default();

    Ok(match task.cause() {
        Cause::StageIn | Cause::StageOut => Verdict::Fails(task.detail),
        _ => Verdict::Unknown(format!(
            "its job failed for another reason: {}",
            task.detail
        )),
    })
}

/// A worker waits for an endpoint that doesn't answer, and reports that as slow staging.
async fn judge_unfinished(grid: &client::Grid, job_id: u64) -> Result<Verdict, client::Error> {
    let request = ListProgressRequest {
        job_ids: vec![job_id],
        staging: true,
        ..ListProgressRequest::default()
    };
    let listed = briefly(grid).jobs().progress(request).await?;
    let mut reports = listed
        .progress
        .into_iter()
        .flat_map(|progress| progress.staging);

    Ok(match reports.next() {
        // The worker's trouble, if it has any, follows the duration.
        Some(report) if report.contains(" s: ") => Verdict::Fails(report),
        Some(report) => Verdict::Unknown(report),
        None => Verdict::Unknown(format!(
            "its job didn't run within {} s",
            JOB_TIMEOUT.as_secs()
        )),
    })
}

/// Cancels and removes a job. If that fails, the job reaches its time limit and stays in the list.
async fn remove(grid: &client::Grid, job_id: u64) {
    let cancel = CancelJobRequest {
        job_id,
        ..CancelJobRequest::default()
    };
    let _ = briefly(grid).jobs().cancel(cancel).await;
    wait(grid, job_id, CALL_TIMEOUT).await;

    let remove = RemoveJobRequest {
        job_id,
        ..RemoveJobRequest::default()
    };
    let _ = briefly(grid).jobs().remove(remove).await;
}

fn briefly(grid: &client::Grid) -> client::Grid {
    grid.until(Instant::now() + CALL_TIMEOUT)
}

fn judge(verdicts: Vec<(&str, Verdict)>, ready_count: usize) -> Finding {
    let mut working_count = 0;
    let mut failing = Vec::new();
    let mut unknown = Vec::new();
    for (worker, verdict) in verdicts {
        match verdict {
            Verdict::Works => working_count += 1,
            Verdict::Fails(reason) => failing.push((worker, reason)),
            Verdict::Unknown(reason) => unknown.push((worker, reason)),
        }
    }

    if let Some(detail) = summary(&failing) {
        let advice = "check `s3_endpoint`, `s3_region` and the AWS credentials there, and that your jobs may use this prefix";
        return Finding::wrong(NAME, detail, advice);
    }
    if let Some(detail) = summary(&unknown) {
        let advice = "try again when the workers have room, with a role that may submit jobs and a prefix that they may use";
        return Finding::doubtful(NAME, format!("not checked on {detail}"), advice);
    }
    Finding::good(
        NAME,
        format!(
            "a job read an input and published an output on {working_count} of {ready_count} ready workers"
        ),
    )
}

/// The first worker with its reason, and the names of the others.
fn summary(workers: &[(&str, String)]) -> Option<String> {
    let ((first, reason), others) = workers.split_first()?;
    if others.is_empty() {
        return Some(format!("{first}: {reason}"));
    }

    let names: Vec<&str> = others.iter().map(|(name, _)| *name).collect();
    Some(format!("{first}: {reason}; also {}", names.join(", ")))
}
