//! Compares the grid's records of the jobs with the acknowledgements, the tasks' journal and the outputs on S3.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
    fs,
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context, ensure};
use proto::v1::{
    Budget, Cause, GetHistoryRequest, Job, JobState, ListBudgetsRequest, ListJobsRequest,
    ListTasksRequest, Task, TaskState,
};

use crate::{
    jobs::{self, Submitted},
    kinds::{AT_MOST_ONCE, LABEL, RETRIED_EXIT_CODE, REUSABLE, REUSING, REVISED, STORED},
    site::{DRAIN, Site},
};

/// The attempts that started, as job, index and number.
type Started = BTreeSet<(u64, u64, u64)>;

/// The counts of an audit, and every broken promise.
#[derive(Default)]
pub struct Audit {
    pub jobs_by_kind: BTreeMap<String, u64>,
    pub tasks: u64,
    /// Attempts by the cause of their end.
    pub attempts: BTreeMap<String, u64>,
    /// How often the features were used that the kinds of jobs don't show.
    pub features: BTreeMap<&'static str, u64>,
    /// Missing jobs, messages, rows and spending, and outputs that are missing or not from the accepted attempt.
    pub lost: Vec<String>,
    /// Anything that exists or was counted twice, and attempts that started twice or overlapped.
    pub doubled: Vec<String>,
    /// Tasks that failed although the faults must not fail them.
    pub failed: Vec<String>,
}

/// Waits for all jobs to end, and audits them. `first_budget` is the budget before the faults.
pub async fn run(
    site: &Site<'_>,
    grid: &client::Grid,
    submitted: &[Submitted],
    first_budget: &Budget,
) -> anyhow::Result<Audit> {
    let jobs = ended_jobs(grid).await?;
    let mut audit = Audit::default();
    audit.check_names(&jobs, submitted.iter().chain(&jobs::children(site)?));
    let started = audit.read_journal(&fs::read_to_string(site.work.join("journal"))?)?;
    for job in &jobs {
        *audit
            .jobs_by_kind
            .entry(job.labels[LABEL].clone())
            .or_default() += 1;
        if job.labels[LABEL] == STORED && job.state() == JobState::Succeeded {
            jobs::call(
                site,
                &[
                    "job",
                    "fetch",
                    &job.id.to_string(),
                    "--to",
                    &format!("out/{}", job.id),
                ],
                &[],
            )?;
        }
        let request = ListTasksRequest {
            job_id: job.id,
            attempts: true,
            ..ListTasksRequest::default()
        };
        for task in grid.jobs().list_tasks(request).await?.tasks {
            audit.check_attempts(job, &task, &started);
            audit.check_output(site, job, &task);
        }
    }
    audit.count(
        "jobs in the history",
        grid.jobs().history(GetHistoryRequest {}).await?.moved_jobs,
    );
    audit.check_spending(&jobs, first_budget, &budget(grid).await?)?;
    site.destinations.audit(&jobs, &mut audit)?;
    Ok(audit)
}

/// The grid's only budget.
pub async fn budget(grid: &client::Grid) -> anyhow::Result<Budget> {
    grid.budgets()
        .list(ListBudgetsRequest {})
        .await?
        .budgets
        .pop()
        .context("the budget is missing")
}

impl Audit {
    pub fn count(&mut self, feature: &'static str, times: u64) {
        *self.features.entry(feature).or_default() += times;
    }

    fn check_names<'a>(&mut self, jobs: &[Job], submitted: impl Iterator<Item = &'a Submitted>) {
        let mut ids_by_name = BTreeMap::new();
        for job in jobs {
            // A scheduled job is named after its slot.
            if let Some(other) = ids_by_name.insert(&job.name, job.id) {
                self.doubled.push(format!(
                    "jobs {} and {other} are both `{}`",
                    job.id, job.name
                ));
            }
        }
        let missing = submitted.filter(|one| ids_by_name.get(&one.name) != Some(&one.id));
        self.lost
            .extend(missing.map(|one| format!("job {} (`{}`) is missing", one.id, one.name)));
        for job in jobs.iter().filter(|job| job.reused_tasks > 0) {
            if ids_by_name.get(&job.name.replace(REUSING, REUSABLE)) != Some(&job.reused_job_id) {
                self.lost.push(format!(
                    "job {} reused job {}, which differs from it",
                    job.id, job.reused_job_id
                ));
            }
        }
    }

    fn check_attempts(&mut self, job: &Job, task: &Task, started: &Started) {
        self.tasks += 1;
        for attempt in &task.attempts {
            let cause = attempt
                .cause()
                .as_str_name()
                .trim_start_matches("CAUSE_")
                .to_lowercase();
            *self.attempts.entry(cause).or_default() += 1;
        }
        let kind = &job.labels[LABEL];
        let name = name(job, task);
        let starts = started
            .range((job.id, task.index, 0)..(job.id, task.index + 1, 0))
            .count();
        if kind == AT_MOST_ONCE && starts > 1 {
            self.doubled.push(format!("{name} started {starts} times"));
        }
        if kind == REVISED
            && task
                .attempts
                .first()
                .is_some_and(|first| task.revision > first.revision + 1)
        {
            self.doubled.push(format!(
                "{name} has revision {} after one retry",
                task.revision
            ));
        }
        let has_succeeded = task.state() == TaskState::Succeeded;
        let is_workers_fault =
            task.cause() == Cause::WorkerLost || task.exit_code == Some(RETRIED_EXIT_CODE);
        let may_fail = kind == AT_MOST_ONCE && is_workers_fault;
        if !has_succeeded && !may_fail {
            self.failed.push(format!(
                "{name} is {:?}: {:?} {}",
                task.state(),
                task.cause(),
                task.detail
            ));
        }
        match (
            job.reused_tasks > 0,
            started.contains(&(job.id, task.index, task.attempt.into())),
        ) {
            (true, true) => self.doubled.push(format!("{name} was reused, and ran too")),
            (false, false) if has_succeeded => self
                .lost
                .push(format!("{name} succeeded without a start in the journal")),
            _ => {}
        }
    }

    fn check_output(&mut self, site: &Site, job: &Job, task: &Task) {
        let key = jobs::output(job.id, task.index);
        let is_fetched = job.labels[LABEL] == STORED;
        let output = if is_fetched {
            fs::read_to_string(site.work.join(key)).ok()
        } else {
            site.s3.get(&key)
        };
        let expected = if job.reused_tasks > 0 {
            site.s3.get(&jobs::output(job.reused_job_id, task.index))
        } else {
            (task.state() == TaskState::Succeeded)
                .then(|| format!("{} {} {}\n", job.id, task.index, task.attempt))
        };
        if output != expected {
            self.lost.push(format!(
                "{} has the output {output:?} instead of {expected:?}",
                name(job, task)
            ));
        }
        self.count("fetched results", is_fetched.into());
        self.count("reused tasks", job.reused_tasks);
    }

    /// The budget has spent exactly what its jobs cost, unless a month has really ended during the run.
    fn check_spending(
        &mut self,
        jobs: &[Job],
        first: &Budget,
        last: &Budget,
    ) -> anyhow::Result<()> {
        if SystemTime::try_from(first.reset_time.context("the budget has no period")?)?
            <= SystemTime::now()
        {
            return Ok(());
        }
        let charged = || {
            jobs.iter()
                .filter(|job| job.queue == last.queue && job.cost_nanos() > 0)
        };
        let cost_nanos: u64 = charged().map(Job::cost_nanos).sum();
        let difference = format!(
            "the budget has spent {} billionths, and its jobs cost {cost_nanos}",
            last.spent_nanos
        );
        match last.spent_nanos.cmp(&cost_nanos) {
            Ordering::Less => self.lost.push(difference),
            Ordering::Greater => self.doubled.push(difference),
            Ordering::Equal => self.count("jobs charged to the budget", charged().count() as u64),
        }
        Ok(())
    }

    fn read_journal(&mut self, journal: &str) -> anyhow::Result<Started> {
        let mut started = BTreeSet::new();
        for line in journal.lines() {
            let words: Vec<&str> = line.split(' ').collect();
            let [job, index, attempt, company] = words[..] else {
                anyhow::bail!("the journal has the line `{line}`")
            };
            if !started.insert((job.parse()?, index.parse()?, attempt.parse()?)) {
                self.doubled.push(format!(
                    "attempt {attempt} of task {job}.{index} started twice"
                ));
            }
            if company != "alone" {
                self.doubled.push(format!(
                    "attempt {attempt} of task {job}.{index} overlapped another"
                ));
            }
        }
        Ok(started)
    }
}

fn name(job: &Job, task: &Task) -> String {
    format!("task {}.{} ({})", job.id, task.index, job.labels[LABEL])
}

async fn ended_jobs(grid: &client::Grid) -> anyhow::Result<Vec<Job>> {
    let start = Instant::now();
    loop {
        let mut jobs = grid
            .jobs()
            .list_up_to(
                ListJobsRequest {
                    all: true,
                    ..Default::default()
                },
                None,
            )
            .await?;
        jobs.retain(|job| job.labels.contains_key(LABEL));
        let is_open = |job: &&Job| {
            job.publishing > 0
                || matches!(
                    job.state(),
                    JobState::Waiting | JobState::Queued | JobState::Running
                )
        };
        let Some(open) = jobs.iter().rfind(is_open) else {
            return Ok(jobs);
        };
        ensure!(
            start.elapsed() < DRAIN,
            "job {} (`{}`) is still {:?}",
            open.id,
            open.name,
            open.state()
        );
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_journal_shows_attempts_that_started_twice_or_overlapped() -> anyhow::Result<()> {
        let mut audit = Audit::default();
        let started = audit
            .read_journal("1 0 1 alone\n1 0 2 alone\n2 0 1 alone\n2 0 1 alone\n3 4 2 overlaps\n")?;
        assert_eq!(started.len(), 4);
        assert_eq!(
            audit.doubled,
            [
                "attempt 1 of task 2.0 started twice",
                "attempt 2 of task 3.4 overlapped another"
            ]
        );
        Ok(())
    }
}
