//! Submits the jobs of the checks, follows them, and says why one has failed.

use std::time::Duration;

use cli_base::view::outcome::job_ended;
use proto::v1::{CancelJobRequest, Constraint, GetJobRequest, Job, JobState, ListJobsRequest};

use super::{
    program::Program,
    subject::Subject,
    verdict::{Problem, Verdict, Wait, fail},
};
use crate::test_job::explain;

/// The limit of a job that needs no new machine.
const JOB_LIMIT: Duration = Duration::from_secs(5 * 60);
/// If this program is killed, the grid ends its jobs after this time.
const TOTAL_TIME: &str = "1h";

/// The limit of a job or a command that needs no new machine.
pub fn limit(subject: &Subject) -> Duration {
    subject.timeout.min(JOB_LIMIT)
}

/// `millgrid` with the user's connection.
pub async fn program(subject: &Subject) -> Verdict<Program> {
    Program::new(&subject.connection, limit(subject)).await
}

/// Makes a command submit a job of this run to a pool. Further options and the job's command are still to come.
pub fn submitting(mut program: Program, subject: &Subject, pool: &str) -> Program {
    program
        .command
        .args(["submit", "--name", subject.job_name.as_str()])
        .args(["--cpus", "0.1", "--total-time", TOTAL_TIME])
        .arg(format!("--constraint=pool={pool}"))
        .arg(format!(
            "--constraint={}",
            Constraint::never_preempt().text()
        ));
    program
}

/// Submits a job, and returns its ID.
pub async fn submit(subject: &Subject, pool: &str, arguments: &[&str]) -> Verdict<u64> {
    let program = submitting(program(subject).await?, subject, pool);
    let finished = program.run(arguments).await?;
    finished.succeeded()?;

    let printed = finished.stdout();
    printed
        .parse()
        .map_err(|_| Problem::Failed(format!("`millgrid submit` printed `{printed}`")))
}

/// Runs a job to its successful end, in a pool that has a machine.
pub async fn run(subject: &Subject, pool: &str, arguments: &[&str]) -> Verdict<Job> {
    let job_id = submit(subject, pool, arguments).await?;
    let wait = Wait::silent(limit(subject));
    loop {
        let job = get(subject, job_id).await?;
        if job.state() == JobState::Succeeded {
            return Ok(job);
        }
        if job_ended(&job) {
            return failure(subject, job_id).await;
        }

        let status = explain(subject.grid().await?, job_id).await;
        if let Err(problem) = wait.pause(&format!("job {job_id}: {status}")).await {
            cancel(subject, job_id).await?;
            return Err(problem);
        }
    }
}

/// A job as it is now.
pub async fn get(subject: &Subject, job_id: u64) -> Verdict<Job> {
    let request = GetJobRequest {
        job_id,
        ..GetJobRequest::default()
    };
    Ok(subject.grid().await?.jobs().get(request).await?)
}

/// The verdict on a job that hasn't succeeded: the grid's explanation, and the end of the job's errors.
pub async fn failure<T>(subject: &Subject, job_id: u64) -> Verdict<T> {
    let explanation = explain(subject.grid().await?, job_id).await;
    let id = job_id.to_string();
    let arguments = ["logs", id.as_str(), "--stderr", "--tail", "3"];
    let logs = program(subject).await?.run(&arguments).await?;

    let printed = format!("{} {}", logs.stdout(), logs.last_errors());
    match printed.trim() {
        "" => fail(explanation),
        printed => {
            let lines: Vec<&str> = printed.lines().take(3).collect();
            let log = lines.join("; ");
            fail(format!("{explanation}; its log has: {log}"))
        }
    }
}

/// Cancels this run's unfinished jobs. They are found by their name, since an interrupted submit returns no ID.
pub async fn cancel_all(subject: &Subject) -> Verdict {
    let request = ListJobsRequest {
        name_contains: subject.job_name.clone(),
        ..ListJobsRequest::default()
    };
    let grid = subject.grid().await?;
    for job in grid.jobs().list_up_to(request, None).await? {
        // An older coordinator ignores the filter.
        if job.name == subject.job_name {
            cancel(subject, job.id).await?;
        }
    }
    Ok(())
}

async fn cancel(subject: &Subject, job_id: u64) -> Verdict {
    let request = CancelJobRequest {
        job_id,
        ..CancelJobRequest::default()
    };
    let Err(error) = subject.grid().await?.jobs().cancel(request).await else {
        return Ok(());
    };

    if job_ended(&get(subject, job_id).await?) {
        return Ok(());
    }
    Err(error.into())
}
