//! Checks the retries of a job's dependents before the job itself is retried (`docs/design/retries.md`).
//!
//! The check takes the same steps as the clients (`cli/src/commands/retry/dependents.rs`), on a copy of the state.

use std::collections::{BTreeMap, BTreeSet};

use proto::{
    ErrorReason,
    internal::{Refusal, RetryTasks},
    limits::{COMPARED_TWINS, DEPENDENTS_LOOKED_AT},
    v1::{DependentsCheck, IndexRange, TaskState},
};
use scheduler::{Feature, Rehearsal};

use crate::{
    auth::authorization::{Permission, Rights},
    calls::CallOrigin,
    core::context::Context,
    jobs::{admission, retry_scope},
    workers::specs::Specs,
};

/// A check ends once it has retried arrays of this many tasks that depend on others task by task.
const MAX_COMPARED_TASKS: u64 = 4 * COMPARED_TWINS;

/// Refuses the retry `first` if one of those that are to follow it would be refused.
pub(crate) fn check(
    context: &Context,
    specs: &mut Specs,
    origin: &CallOrigin,
    first: &RetryTasks,
    asked: &DependentsCheck,
) -> Result<(), Refusal> {
    if !context.state().has(Feature::OneAdmission) {
        return Ok(());
    }

    let later_jobs = asked.later_jobs.iter().take(DEPENDENTS_LOOKED_AT);
    let mut series = Series {
        context,
        specs,
        origin,
        first,
        reruns_all: asked.all,
        rehearsal: Rehearsal::new(context.state()),
        named: later_jobs
            .map(|job| (job.job_id, job.ranges.as_slice()))
            .collect(),
        skipped: BTreeSet::new(),
        to_rerun: BTreeSet::new(),
        retried: BTreeSet::new(),
        compared_tasks: 0,
    };
    if series.apply(first.clone()).is_err() {
        // The retry gets its own refusal when it is proposed.
        return Ok(());
    }

    for _ in 0..DEPENDENTS_LOOKED_AT {
        let Some(id) = series.next_job() else {
            break;
        };
        let Err(refusal) = series.retry_job(id) else {
            continue;
        };

        // Failed jobs may be retried one by one, and only the last retry can revive a job that waits for all of them.
        if !has_reason(&refusal, ErrorReason::Dependency) {
            return Err(for_whole_series(refusal, id));
        }
    }
    Ok(())
}

/// The retries of one command, in ascending order of their jobs.
struct Series<'a> {
    context: &'a Context,
    specs: &'a mut Specs,
    origin: &'a CallOrigin,
    first: &'a RetryTasks,
    reruns_all: bool,
    rehearsal: Rehearsal,
    /// The jobs that the command names and has yet to retry, each with its selected tasks.
    named: BTreeMap<u64, &'a [IndexRange]>,
    /// The dependents whose skipped tasks have yet to be retried.
    skipped: BTreeSet<u64>,
    /// The direct dependents of retried jobs that have yet to wait for them again.
    to_rerun: BTreeSet<u64>,
    retried: BTreeSet<u64>,
    compared_tasks: u64,
}

impl Series<'_> {
    /// The job whose turn it is; `None` at the end, or if the check has reached its limit.
    fn next_job(&self) -> Option<u64> {
        if self.compared_tasks > MAX_COMPARED_TASKS {
            return None;
        }

        let named = self.named.keys().next();
        let firsts = [named, self.skipped.first(), self.to_rerun.first()];
        firsts.into_iter().flatten().min().copied()
    }

    fn retry_job(&mut self, id: u64) -> Result<(), Refusal> {
        let named_ranges = self.named.remove(&id);
        let waits_again = self.to_rerun.remove(&id);
        self.skipped.remove(&id);

        let state = self.context.state();
        let rights = Rights::of(state, &self.origin.caller);
        rights.check(&Permission::change(id), |job| state.whose(job))?;

        if state.waits_by_task(id) {
            let array = state.ranges(id).unwrap_or_default();
            self.compared_tasks += array.iter().map(IndexRange::count).sum::<u64>();
        }

        let was_rerun = waits_again && found_tasks(self.rerun(id))?;
        match named_ranges {
            Some(ranges) if was_rerun => found_tasks(self.retry_named(id, ranges)).map(drop),
            Some(ranges) => self.retry_named(id, ranges),
            None if waits_again => Ok(()),
            None => found_tasks(self.retry_skipped(id)).map(drop),
        }
    }

    /// Reruns the tasks of a job that waited for the retried jobs.
    fn rerun(&mut self, id: u64) -> Result<(), Refusal> {
        let state = self.rehearsal.state();
        let mut wait_again_for = state.dependencies(id);
        wait_again_for.retain(|job| self.retried.contains(job));

        let retry = RetryTasks {
            job_id: id,
            tasks: retry_scope::tasks_to_retry(state, id, &[], &wait_again_for)?,
            wait_again_for,
            ..RetryTasks::default()
        };
        self.admit_and_apply(retry)
    }

    fn retry_skipped(&mut self, id: u64) -> Result<(), Refusal> {
        self.admit_and_apply(RetryTasks {
            job_id: id,
            states: vec![TaskState::Skipped.into()],
            ..RetryTasks::default()
        })
    }

    fn retry_named(&mut self, id: u64, ranges: &[IndexRange]) -> Result<(), Refusal> {
        let retry = RetryTasks {
            job_id: id,
            tasks: retry_scope::tasks_to_retry(self.rehearsal.state(), id, ranges, &[])?,
            failed_only: self.first.failed_only,
            states: self.first.states.clone(),
            resources: self.first.resources,
            time_limit_ms: self.first.time_limit_ms,
            ..RetryTasks::default()
        };
        self.admit_and_apply(retry)
    }

    fn admit_and_apply(&mut self, retry: RetryTasks) -> Result<(), Refusal> {
        retry_scope::check_input(self.context.state(), self.specs, retry.job_id)?;
        admission::check_runnable(self.context, &retry)?;
        self.apply(retry)
    }

    /// Applies a retry to the copy, and notes the dependents that its answer would name.
    fn apply(&mut self, retry: RetryTasks) -> Result<(), Refusal> {
        let id = retry.job_id;
        self.rehearsal.retry(retry)?;
        self.retried.insert(id);

        let state = self.rehearsal.state();
        self.skipped.extend(state.skipped_dependents(id));
        if self.reruns_all {
            let dependents = state.dependents(id).unwrap_or_default();
            self.to_rerun.extend(dependents.direct);
        }
        Ok(())
    }
}

/// Whether a retry found any task. A dependent that has none is no obstacle.
fn found_tasks(result: Result<(), Refusal>) -> Result<bool, Refusal> {
    match result {
        Ok(()) => Ok(true),
        Err(refusal) if has_reason(&refusal, ErrorReason::NothingToRetry) => Ok(false),
        Err(refusal) => Err(refusal),
    }
}

fn has_reason(refusal: &Refusal, reason: ErrorReason) -> bool {
    refusal.reason == reason.as_str()
}

/// Turns the refusal to retry job `id` into that of the first retry.
fn for_whole_series(refusal: Refusal, id: u64) -> Refusal {
    // The rules' words for this refusal assume that the earlier retries were made.
    if has_reason(&refusal, ErrorReason::JobNotEnded) {
        return Refusal {
            message: format!("nothing was retried, because tasks of job {id} have started"),
            hint: format!("wait for job {id} or cancel it, or retry without dependents"),
            ..refusal
        };
    }

    Refusal {
        message: format!(
            "nothing was retried, because of job {id}: {}",
            refusal.message
        ),
        ..refusal
    }
}
