//! Compares the grid's records of the jobs with the acknowledgements, the tasks' journal and the outputs on S3.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    time::{Duration, Instant},
};

use anyhow::ensure;
use proto::v1::{Cause, Job, JobState, ListJobsRequest, ListTasksRequest, TaskState};

use crate::{
    jobs::{self, AT_MOST_ONCE, LABEL, Submitted},
    site::Site,
};

/// The time that the backlog gets after the last fault.
const DRAIN: Duration = Duration::from_secs(600);

/// The counts of an audit, and every broken promise.
#[derive(Default)]
pub struct Audit {
    pub jobs_by_kind: BTreeMap<String, u64>,
    pub tasks: u64,
    /// Attempts by the cause of their end.
    pub attempts: BTreeMap<String, u64>,
    /// Acknowledged jobs that are missing, and outputs that are missing or not from the accepted attempt.
    pub lost: Vec<String>,
    /// Jobs that exist twice, and attempts that started twice or overlapped.
    pub doubled: Vec<String>,
    /// Tasks that failed although the faults must not fail them.
    pub failed: Vec<String>,
}

/// Waits for all jobs to end, and audits them.
pub async fn run(site: &Site<'_>, grid: &client::Grid, submitted: &[Submitted]) -> anyhow::Result<Audit> {
    let (jobs, mut audit) = (ended_jobs(grid).await?, Audit::default());
    let mut ids_by_name = BTreeMap::new();
    for job in &jobs {
        // A scheduled job is named after its slot.
        if let Some(other) = ids_by_name.insert(&job.name, job.id) {
            audit.doubled.push(format!("jobs {} and {other} are both `{}`", job.id, job.name));
        }
    }
    let missing = submitted.iter().filter(|one| ids_by_name.get(&one.name) != Some(&one.id));
    audit.lost.extend(missing.map(|one| format!("job {} (`{}`) is missing", one.id, one.name)));
    let started = audit.read_journal(&fs::read_to_string(site.work.join("journal"))?)?;
    for job in &jobs {
        let kind = &job.labels[LABEL];
        *audit.jobs_by_kind.entry(kind.clone()).or_default() += 1;
        let request = ListTasksRequest { job_id: job.id, attempts: true, ..ListTasksRequest::default() };
        for task in grid.jobs().list_tasks(request).await?.tasks {
            audit.tasks += 1;
            for attempt in &task.attempts {
                let cause = attempt.cause().as_str_name().trim_start_matches("CAUSE_").to_lowercase();
                *audit.attempts.entry(cause).or_default() += 1;
            }
            let name = format!("task {}.{} ({kind})", job.id, task.index);
            let starts = started.range((job.id, task.index, 0)..(job.id, task.index + 1, 0)).count();
            if kind == AT_MOST_ONCE && starts > 1 {
                audit.doubled.push(format!("{name} started {starts} times"));
            }
            let has_succeeded = task.state() == TaskState::Succeeded;
            if !has_succeeded && (kind != AT_MOST_ONCE || task.cause() != Cause::WorkerLost) {
                audit.failed.push(format!("{name} is {:?}: {:?} {}", task.state(), task.cause(), task.detail));
            }
            if has_succeeded && starts == 0 {
                audit.lost.push(format!("{name} succeeded, and the journal has no start of it"));
            }
            let expected = has_succeeded.then(|| format!("{} {} {}\n", job.id, task.index, task.attempt));
            let output = site.s3.get(&jobs::output(job.id, task.index));
            if output != expected {
                audit.lost.push(format!("{name} has the output {output:?} instead of {expected:?}"));
            }
        }
    }
    Ok(audit)
}

impl Audit {
    /// The attempts that started, as job, index and number.
    fn read_journal(&mut self, journal: &str) -> anyhow::Result<BTreeSet<(u64, u64, u64)>> {
        let mut started = BTreeSet::new();
        for line in journal.lines() {
            let words: Vec<&str> = line.split(' ').collect();
            let [job, index, attempt, company] = words[..] else { anyhow::bail!("the journal has the line `{line}`") };
            if !started.insert((job.parse()?, index.parse()?, attempt.parse()?)) {
                self.doubled.push(format!("attempt {attempt} of task {job}.{index} started twice"));
            }
            if company != "alone" {
                self.doubled.push(format!("attempt {attempt} of task {job}.{index} overlapped another"));
            }
        }
        Ok(started)
    }
}

async fn ended_jobs(grid: &client::Grid) -> anyhow::Result<Vec<Job>> {
    let start = Instant::now();
    loop {
        let mut jobs = grid.jobs().list_up_to(ListJobsRequest { all: true, ..Default::default() }, None).await?;
        jobs.retain(|job| job.labels.contains_key(LABEL));
        let is_open = |job: &&Job| {
            job.publishing > 0 || matches!(job.state(), JobState::Waiting | JobState::Queued | JobState::Running)
        };
        let Some(open) = jobs.iter().rfind(is_open) else { return Ok(jobs) };
        ensure!(start.elapsed() < DRAIN, "job {} (`{}`) is still {:?}", open.id, open.name, open.state());
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_journal_shows_attempts_that_started_twice_or_overlapped() -> anyhow::Result<()> {
        let mut audit = Audit::default();
        let started = audit.read_journal("1 0 1 alone\n1 0 2 alone\n2 0 1 alone\n2 0 1 alone\n3 4 2 overlaps\n")?;
        assert_eq!(started.len(), 4);
        assert_eq!(audit.doubled, ["attempt 1 of task 2.0 started twice", "attempt 2 of task 3.4 overlapped another"]);
        Ok(())
    }
}
