//! The job with which `up` shows that a worker can start, join and run a task.

use std::time::Duration;

use proto::v1::{
    CancelJobRequest, ExplainJobRequest, GetJobRequest, JobSpec, JobState, SubmitJobRequest,
};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::{console::ProgressStep, facts::Facts, restrictions::Restriction, wait::POLL_INTERVAL};
use crate::{
    failure::Failure,
    grammar::duration::{self, proto_duration},
    view::outcome::job_ended,
};

/// The test is offered only if a machine with at most this many vCPUs, and no GPU, can run it.
const CHEAP_VCPUS: u32 = 16;
/// If `up` is interrupted, the grid ends the job after this time, so that it starts no machine days later.
const QUEUE_TIME_LIMIT: Duration = Duration::from_secs(3600);

/// The outcome of the test.
#[derive(Serialize)]
pub struct TestJob {
    /// The job's ID; `None` if it was refused.
    pub id: Option<u64>,
    /// The reason why it didn't succeed; `None` if it did.
    pub problem: Option<String>,
}

/// Whether the test would cost only cents.
pub fn is_cheap(facts: &Facts) -> bool {
    facts
        .pools
        .values()
        .any(|pool| pool.gpus == 0 && pool.vcpus <= CHEAP_VCPUS)
}

impl TestJob {
    /// Submits the job and waits for it. A job that hasn't ended at the timeout is cancelled.
    pub async fn run(grid: &client::Grid, step: &ProgressStep, timeout: Duration) -> Self {
        let spec = JobSpec {
            name: "aws-up-test".to_owned(),
            command: vec!["uname".to_owned(), "-a".to_owned()],
            queue_time_limit: Some(proto_duration(QUEUE_TIME_LIMIT)),
            ..JobSpec::default()
        };
        let job_id = match grid
            .jobs()
            .submit(SubmitJobRequest {
                spec: Some(spec.into()),
                ..Default::default()
            })
            .await
        {
            Ok(job) => job.id,
            Err(error) => {
                return Self {
                    id: None,
                    problem: Some(error.to_string()),
                };
            }
        };
        let problem = wait(grid, job_id, step, timeout).await.err();
        if problem.is_some() {
            // If this fails, the job has ended or will reach its time limit.
            let _ = grid
                .jobs()
                .cancel(CancelJobRequest {
                    job_id,
                    ..CancelJobRequest::default()
                })
                .await;
        }
        Self {
            id: Some(job_id),
            problem,
        }
    }

    /// The problem with its way out, if the job didn't succeed.
    pub fn failure(&self, grid: &str) -> Option<Failure> {
        let problem = self.problem.as_ref()?;
        let usual = "`millgrid pool show POOL` lists recent launches, and `aws ec2 get-console-output --latest \
                     --instance-id ID` shows how an EC2 instance boots";
        let advice = Restriction::find(problem).map_or(usual, |restriction| restriction.advice);
        let failure = Failure::local(format!("the test job didn't succeed: {problem}"));
        Some(failure.hint(format!(
            "{advice}; `millgrid aws up {grid} --test` tries again"
        )))
    }
}

async fn wait(
    grid: &client::Grid,
    job_id: u64,
    step: &ProgressStep,
    timeout: Duration,
) -> Result<(), String> {
    let began = Instant::now();
    // A pool that tries again reports only that it is starting a machine.
    let mut refusal = None;
    loop {
        let progress = match grid
            .jobs()
            .get(GetJobRequest {
                job_id,
                ..GetJobRequest::default()
            })
            .await
        {
            Ok(job) if job.state() == JobState::Succeeded => return Ok(()),
            Ok(job) if job_ended(&job) => return Err(explain(grid, job_id).await),
            Ok(_) => explain(grid, job_id).await,
            Err(error) => error.to_string(),
        };
        step.show(&progress);
        if Restriction::find(&progress).is_some() {
            refusal = Some(progress.clone());
        }
        if began.elapsed() >= timeout {
            return Err(format!(
                "after {}, {}",
                duration::short(timeout),
                refusal.unwrap_or(progress)
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The grid's explanation in one line.
async fn explain(grid: &client::Grid, job_id: u64) -> String {
    let explanation = match grid
        .jobs()
        .explain(ExplainJobRequest {
            job_id,
            index: None,
        })
        .await
    {
        Ok(explanation) => explanation,
        Err(error) => return error.to_string(),
    };
    let mut parts: Vec<&str> = explanation
        .reasons
        .iter()
        .map(|reason| reason.detail.as_str())
        .collect();
    if parts.is_empty() {
        parts.push(&explanation.summary);
    }
    parts.extend(
        explanation
            .attempts
            .last()
            .map(|attempt| attempt.detail.as_str())
            .filter(|text| !text.is_empty()),
    );
    parts.join("; ")
}
