//! Retries of tasks that have ended. Attempt numbers continue, retry budgets are reset, and dependent jobs are not
//! touched.

use proto::{ErrorReason, internal::RetryTasks, v1::Cause};

use super::{
    Transition,
    cancel::{admit_selection, given_back, selected},
    dependencies::state_word,
};
use crate::{
    Feature, Outcome, Rejection, State,
    job::{DependencyState, EndedAttempt, Failures, Job, Span, TaskPhase},
    limits,
    retention::owners::Holdings,
};

impl State {
    pub(crate) fn admit_retry(&self, retry: &RetryTasks) -> Result<(), Rejection> {
        let id = retry.job_id;
        let job = self.job_to_retry(id)?;
        admit_selection(job, &retry.tasks)?;
        job.admit_all_nodes(&retry.tasks, "retry")?;
        self.admit_revision(job, retry)?;

        let spans = selected(job, &retry.tasks);
        if is_publishing_any(job, &spans) {
            let message = format!(
                "outputs of job {id} are being published: those tasks can't be retried now"
            );
            let hint = "retry when it has ended, or name other tasks";
            return Err(Rejection::conflict(ErrorReason::Publishing, message).hint(hint));
        }

        let count = count_tasks(job, &spans, retried_phases(job, retry));
        if count == 0 {
            let kind = if retry.failed_only { "failed" } else { "ended" };
            let message = format!("job {id} has no matching task that has {kind}");
            return Err(Rejection::conflict(ErrorReason::NothingToRetry, message));
        }

        self.admit_queue_of_retry(id, job, count)?;

        if job.settings.at_most_once && may_have_started(job, &spans, asked_phases(job, retry)) {
            let message =
                format!("job {id} may run at most once, and these tasks may have started");
            let hint = "submit it as a new job";
            return Err(Rejection::conflict(ErrorReason::AtMostOnce, message).hint(hint));
        }

        self.admit_holdings_of_retry(job, count)?;
        self.admit_dependencies_of_retry(id, job)
    }

    /// The job with this id, which can be retried only while it is in the state.
    fn job_to_retry(&self, id: u64) -> Result<&Job, Rejection> {
        if let Some(job) = self.jobs.get(id) {
            return Ok(job);
        }
        if self.jobs.gone(id).is_none() {
            return Err(Rejection::job_not_found("job_id", id));
        }

        let message = format!("job {id} has moved to the history and can't be retried");
        let hint =
            "submit it again; `millgrid cluster history` shows how long ended jobs can be retried";
        Err(Rejection::conflict(ErrorReason::JobMoved, message).hint(hint))
    }

    /// Refuses a retry of `count` tasks if the job's queue was deleted, or can't take that many.
    fn admit_queue_of_retry(&self, id: u64, job: &Job, count: u64) -> Result<(), Rejection> {
        let queue = &job.settings.queue;
        if !self.queues.contains_key(queue) {
            let message = format!("the queue `{queue}` of job {id} was deleted");
            let hint = format!("create it again with `millgrid queue create {queue}`");
            return Err(Rejection::conflict(ErrorReason::QueueNotFound, message).hint(hint));
        }

        if self.has(Feature::Quotas) {
            self.admit_waiting(&job.settings.owner, queue, count)?;
        }
        Ok(())
    }

    /// Refuses a retry of `count` tasks that would take the job's owner beyond their share of the grid.
    fn admit_holdings_of_retry(&self, job: &Job, count: u64) -> Result<(), Rejection> {
        if !self.has(Feature::OwnerShares) {
            return self.admit_retry_without_shares(count);
        }

        let holdings = Holdings::of_tasks(count, job.settings.requirements.has_outputs);
        self.admit_share(&job.settings.owner, holdings)
    }

    /// Checks the grid-wide number of tasks, under rules that have no shares per owner.
    fn admit_retry_without_shares(&self, count: u64) -> Result<(), Rejection> {
        if self.indexes.owners.all.tasks + count <= limits::UNENDED_TASKS {
            return Ok(());
        }

        let message = "the grid is full";
        let hint = "retry it later";
        Err(Rejection::exhausted(ErrorReason::TooManyTasks, "ranges", message).hint(hint))
    }

    /// Refuses to retry a job that was never released and has a dependency that can no longer be met.
    fn admit_dependencies_of_retry(&self, id: u64, job: &Job) -> Result<(), Rejection> {
        if job.released {
            return Ok(());
        }

        let impossible = job
            .after()
            .iter()
            .find(|edge| !edge.is_by_task() && self.bearing(edge) == DependencyState::Impossible);
        let Some(edge) = impossible else {
            return Ok(());
        };

        let condition = edge.word();
        let other = edge.job;
        let outcome = state_word(self.state_of_job(other));
        let message = format!("job {id} waits for {condition} of job {other}, which {outcome}");
        let hint = if self.was_removed(other) {
            format!("job {other} was removed: submit this one again")
        } else {
            format!("retry job {other} first")
        };
        Err(Rejection::conflict(ErrorReason::Dependency, message).hint(hint))
    }
}

/// The phases whose tasks a retry queues again: those that it asks for, except that a multi-node job with a failed node
/// needs all its nodes again.
fn retried_phases(job: &Job, retry: &RetryTasks) -> &'static [TaskPhase] {
    let has_failed_node = job.settings.nodes() > 0 && job.counts.failed > 0;
    if has_failed_node {
        &TaskPhase::ENDS
    } else {
        asked_phases(job, retry)
    }
}

/// The phases whose tasks a retry asks for.
fn asked_phases(job: &Job, retry: &RetryTasks) -> &'static [TaskPhase] {
    if !retry.failed_only {
        &TaskPhase::ENDS
    } else if job.settings.sequential && job.counts.failed > 0 {
        // The tasks behind a failed one were skipped because of it.
        &[TaskPhase::Failed, TaskPhase::Skipped]
    } else {
        &[TaskPhase::Failed]
    }
}

/// The number of tasks of these spans that are in one of the phases.
fn count_tasks(job: &Job, spans: &[Span], phases: &[TaskPhase]) -> u64 {
    let mut count = 0;
    for phase in phases {
        for span in spans {
            count += u64::from(job.tasks.count_of(span, *phase));
        }
    }

    count
}

/// Whether the outputs of any task of these spans are being published.
fn is_publishing_any(job: &Job, spans: &[Span]) -> bool {
    if job.counts.publishing == 0 {
        return false;
    }

    spans.iter().any(|span| {
        let mut records = job.records.range(span.first..span.end);
        records.any(|(ordinal, record)| record.publication().is_some() && span.has(*ordinal))
    })
}

/// Whether any task of these spans that is in one of the phases may have started.
fn may_have_started(job: &Job, spans: &[Span], phases: &[TaskPhase]) -> bool {
    // After a recovery from a lost grid, a task without any attempt may have started in the old grid.
    let is_from_lost_grid = cause_of_untried(job) == Cause::WorkerLost;

    let mut ordinals = phases
        .iter()
        .flat_map(|phase| ordinals_in(job, spans, *phase));
    ordinals.any(|ordinal| match job.newest_fact(ordinal) {
        Some(fact) => fact.session != 0 || fact.cause == Cause::WorkerLost,
        None => is_from_lost_grid,
    })
}

/// The cause that is reported for the job's tasks that failed without any attempt.
fn cause_of_untried(job: &Job) -> Cause {
    match job.extra.as_deref() {
        Some(extra) => extra.stopped_cause,
        None => Cause::Unspecified,
    }
}

/// The tasks of these spans that are in a phase, span by span.
pub(crate) fn ordinals_in<'j>(
    job: &'j Job,
    spans: &'j [Span],
    phase: TaskPhase,
) -> impl Iterator<Item = u32> + 'j {
    spans
        .iter()
        .flat_map(move |span| ordinals_in_span(job, *span, phase))
}

fn ordinals_in_span(job: &Job, span: Span, phase: TaskPhase) -> impl Iterator<Item = u32> {
    let mut position = span.first;

    // Each item holds the span's tasks within one run of consecutive tasks in the phase.
    let runs = std::iter::from_fn(move || {
        let (run_first, run_length) = job.tasks.next(position, phase)?;
        if run_first >= span.end {
            return None;
        }

        let first = span.next_from(run_first);
        let end = (run_first + run_length).min(span.end);
        position = end;
        Some((first..end).step_by(span.step as usize))
    });

    runs.flatten()
}

impl Transition<'_> {
    pub fn retry(&mut self, retry: &RetryTasks) -> Outcome {
        let id = retry.job_id;
        let job = self.state.jobs.get_mut(id).expect("it was looked up");
        let spans = selected(job, &retry.tasks);
        let phases = retried_phases(job, retry);
        let waits_by_task = job.waits_by_task();

        forget_failures(job, &spans);
        reopen_tasks(job, &spans, phases);
        if job.released {
            job.start_limits(self.state.time_ms);
        }
        if let Some(extra) = job.extra.as_deref_mut() {
            extra.reason = None;
        }

        for Span { first, end, .. } in spans {
            self.touch_range(id, first, end - first);
            if waits_by_task {
                self.weigh_twins(id, first, end);
            }
        }

        self.revise(retry);
        self.settle();
        self.weigh_dependencies(id);
        Outcome::Job(id)
    }
}

/// Makes the tasks of these spans that ended in one of the phases pending, or blocked if they wait for other tasks.
fn reopen_tasks(job: &mut Job, spans: &[Span], phases: &[TaskPhase]) {
    let reopened = if job.waits_by_task() {
        TaskPhase::Blocked
    } else {
        TaskPhase::Pending
    };

    let mut count = 0;
    for &ended in phases {
        for span in spans {
            let moved = job.tasks.shift_span(span, ended, reopened);
            *job.counts.ended_mut(ended) -= moved;
            count += moved;
        }
    }

    if reopened == TaskPhase::Blocked {
        job.counts.blocked += count;
    } else {
        job.counts.pending += count;
    }
}

/// Takes the failed tasks of these spans out of the job's groups of failures.
fn forget_failures(job: &mut Job, spans: &[Span]) {
    let failed: u32 = spans
        .iter()
        .map(|span| job.tasks.count_of(span, TaskPhase::Failed))
        .sum();
    if failed == 0 {
        return;
    }
    if failed == job.counts.failed {
        job.extra_mut().failures = Failures::default();
        return;
    }

    let ordinals: Vec<u32> = ordinals_in(job, spans, TaskPhase::Failed).collect();
    for ordinal in ordinals {
        let fact = fact_of_failure(job, ordinal);
        job.extra_mut().failures.remove(ordinal, &fact);
    }
}

/// The fact by which a failed task was grouped. A task that failed without an attempt gets a stand-in with its cause.
fn fact_of_failure(job: &Job, ordinal: u32) -> EndedAttempt {
    match job.newest_fact(ordinal) {
        Some(fact) if fact.place == TaskPhase::Failed => fact,
        _ => EndedAttempt {
            cause: cause_of_untried(job),
            ..given_back(0, 0)
        },
    }
}
