//! The retries of one command, which follow the jobs' dependencies.
//!
//! Each answer names the dependents of its job. A job depends only on jobs with lower numbers, so retrying them in
//! ascending order puts every job after all that it waits for.

use std::collections::{BTreeMap, BTreeSet};

use cli_base::{
    connection::context::{self, Context},
    failure::Failure,
    view::{counted, output, warning},
};
use proto::{
    ErrorReason,
    v1::{IndexRange, Job, RetryJobRequest, TaskState},
};

use super::{
    notes,
    send::{STATES_RULES, Sender},
};

/// The tasks of dependent jobs that are retried too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum DependentScope {
    /// Those that were skipped.
    Skipped,
    /// All that waited for a retried task, even if they succeeded.
    All,
}

/// The jobs that a command has retried, and those that depend on them.
pub struct Retries<'a> {
    sender: Sender<'a>,
    scope: Option<DependentScope>,
    /// The retried jobs, each with its selected tasks; none: the whole job.
    retried: BTreeMap<u64, Vec<IndexRange>>,
    /// The dependents with skipped tasks that have not been retried.
    skipped: BTreeSet<u64>,
    /// With [`DependentScope::All`]: the direct dependents of retried jobs that have yet to run again.
    to_rerun: BTreeSet<u64>,
    /// The dependents that keep results from before the retries.
    out_of_date: BTreeSet<u64>,
    /// The highest exit code of a refusal to retry a dependent.
    refusal_code: u8,
}

impl<'a> Retries<'a> {
    /// Fails if the grid is too old for the scope.
    pub async fn begin(
        scope: Option<DependentScope>,
        grid: &'a client::Grid,
        context: &'a Context,
    ) -> Result<Self, Failure> {
        if scope == Some(DependentScope::All) {
            context::require_rules(grid, STATES_RULES, "`--dependents=all`").await?;
        }

        Ok(Self {
            sender: Sender::new(grid, context),
            scope,
            retried: BTreeMap::new(),
            skipped: BTreeSet::new(),
            to_rerun: BTreeSet::new(),
            out_of_date: BTreeSet::new(),
            refusal_code: 0,
        })
    }

    /// The retried jobs, each with its selected tasks; none: the whole job.
    pub fn retried(&self) -> &BTreeMap<u64, Vec<IndexRange>> {
        &self.retried
    }

    /// The highest exit code of a refusal to retry a dependent; 0 if there was none.
    pub fn refusal_code(&self) -> u8 {
        self.refusal_code
    }

    /// Retries a job that the command line names. It may also be a dependent of an earlier one.
    pub async fn retry_named(
        &mut self,
        before: &Job,
        request: RetryJobRequest,
    ) -> Result<Job, Failure> {
        if !self.to_rerun.remove(&before.id) {
            return self.send(before, request).await;
        }

        // The changes go with the first request, so that no task starts without them.
        let selection = RetryJobRequest {
            job_id: request.job_id,
            ranges: request.ranges.clone(),
            failed_only: request.failed_only,
            states: request.states.clone(),
            ..RetryJobRequest::default()
        };
        let as_dependent = RetryJobRequest {
            ranges: Vec::new(),
            failed_only: false,
            states: Vec::new(),
            ..request.clone()
        };
        let Some(job) = self.rerun(before, as_dependent).await? else {
            return self.send(before, request).await;
        };

        // A dependency between tasks leaves the other tasks as they are.
        if !has_finished_tasks(&job) {
            return Ok(job);
        }
        match self.send(&job, selection).await {
            Err(failure) if is_nothing_to_retry(&failure) => Ok(job),
            result => result,
        }
    }

    /// Retries the dependents with numbers below `end`, if the command asks for dependents. One that also waits for
    /// another failed job is left out. The grid has checked the others, so only a change since then causes a refusal.
    pub async fn retry_dependents_below(&mut self, end: u64) -> Result<(), Failure> {
        while let Some(id) = self.next_dependent().filter(|id| *id < end) {
            match self.retry_dependent(id).await {
                Ok(()) => {}
                Err(failure) if is_nothing_to_retry(&failure) => {}
                Err(failure) if has_reason(&failure, ErrorReason::Dependency) => {
                    let hint = failure.hint_text();
                    let text =
                        format!("warning: dependent job {id} was not retried: {failure}; {hint}");
                    self.sender
                        .context
                        .note(&warning::DEPENDENT_NOT_RETRIED.tag(text));
                }
                Err(failure) if failure.is_refusal() => {
                    let is_json = output::is_json(self.sender.context.output.asked());
                    failure.report(is_json, "millgrid retry");
                    self.refusal_code = self.refusal_code.max(failure.exit_code());
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    /// Names the dependents that stay skipped or are out of date, and the commands that run them.
    pub fn tell_what_is_left(&self) {
        let context = self.sender.context;

        if !self.skipped.is_empty() {
            let jobs = counted(self.skipped.len() as u64, "dependent job");
            let ids = words(&self.skipped);
            let text = format!("tasks of {jobs} stay skipped; to run them too:");
            context.note(&warning::DEPENDENT_NOT_RETRIED.tag(text));
            context.note(&format!("  millgrid retry {ids} --skipped"));
        }

        if !self.out_of_date.is_empty() {
            let jobs = notes::named(&Vec::from_iter(self.out_of_date.iter().copied()));
            let retried = words(self.retried.keys());
            let ids = words(&self.out_of_date);
            context.note(&warning::OUT_OF_DATE.tag(format!(
                "warning: the results of dependent {jobs} are now out of date; to update them:"
            )));
            context.note(&format!(
                "  millgrid wait {retried} && millgrid retry {ids} --dependents=all"
            ));
        }
    }

    fn next_dependent(&self) -> Option<u64> {
        self.scope?;
        let firsts = [self.skipped.first(), self.to_rerun.first()];
        firsts.into_iter().flatten().min().copied()
    }

    async fn retry_dependent(&mut self, job_id: u64) -> Result<(), Failure> {
        let reruns_all = self.to_rerun.remove(&job_id);
        self.skipped.remove(&job_id);

        let before = context::job(self.sender.grid, job_id).await?;
        let mut request = RetryJobRequest {
            job_id,
            ..RetryJobRequest::default()
        };
        if reruns_all {
            if self.rerun(&before, request).await?.is_none() {
                return Ok(());
            }
        } else {
            request.states = vec![TaskState::Skipped.into()];
            self.send(&before, request).await?;
        }

        notes::project(&before, self.sender.context);
        Ok(())
    }

    /// Reruns the tasks of a job that waited for the retried jobs, once those have finished. `None` if it has no such task.
    async fn rerun(
        &mut self,
        before: &Job,
        mut request: RetryJobRequest,
    ) -> Result<Option<Job>, Failure> {
        let dependencies = before.spec.iter().flat_map(|spec| &spec.after);
        request.wait_again_for = dependencies
            .map(|dependency| dependency.job_id)
            .filter(|id| self.retried.contains_key(id))
            .collect();

        let job = match self.send(before, request).await {
            Ok(job) => Some(job),
            Err(failure) if is_nothing_to_retry(&failure) => None,
            Err(failure) => return Err(failure),
        };
        self.out_of_date.remove(&before.id);
        self.skipped.remove(&before.id);
        Ok(job)
    }

    /// Sends a retry, and notes the dependents that its answer names.
    async fn send(&mut self, before: &Job, request: RetryJobRequest) -> Result<Job, Failure> {
        let ranges = request.ranges.clone();
        let job = self.sender.send(before, request).await?;

        let context = self.sender.context;
        if !self.retried.contains_key(&job.id) {
            notes::unreachable_dependents(&job, context);
            if self.scope.is_some() {
                notes::dependents_of_others(&job, context);
            }
        }
        self.note_retried(job.id, ranges);

        let tasks = job.tasks.unwrap_or_default();
        if tasks.skipped == 0 {
            self.skipped.remove(&job.id);
        }
        if tasks.succeeded == 0 {
            self.out_of_date.remove(&job.id);
        }

        self.skipped.extend(&job.skipped_dependents);
        if let Some(dependents) = &job.dependents {
            self.out_of_date.extend(&dependents.out_of_date);
            if self.scope == Some(DependentScope::All) {
                self.to_rerun.extend(&dependents.direct);
            }
        }
        Ok(job)
    }

    fn note_retried(&mut self, id: u64, ranges: Vec<IndexRange>) {
        let Some(earlier) = self.retried.get_mut(&id) else {
            self.retried.insert(id, ranges);
            return;
        };

        let is_whole_job = earlier.is_empty() || ranges.is_empty();
        if is_whole_job {
            earlier.clear();
        } else {
            earlier.extend(ranges);
        }
    }
}

fn has_finished_tasks(job: &Job) -> bool {
    let tasks = job.tasks.unwrap_or_default();
    tasks.succeeded + tasks.failed + tasks.cancelled + tasks.skipped > 0
}

fn is_nothing_to_retry(failure: &Failure) -> bool {
    has_reason(failure, ErrorReason::NothingToRetry)
}

fn has_reason(failure: &Failure, reason: ErrorReason) -> bool {
    matches!(failure, Failure::Grid(error) if error.reason() == reason.as_str())
}

/// Job numbers as the words of a command.
fn words<'i>(ids: impl IntoIterator<Item = &'i u64>) -> String {
    let ids: Vec<String> = ids.into_iter().map(u64::to_string).collect();
    ids.join(" ")
}
