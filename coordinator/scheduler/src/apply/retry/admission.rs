//! The validation of a retry: which tasks it may select, and the admission of all runnable work.

use proto::{
    ErrorReason,
    internal::{OrdinalRange, RetryTasks},
    ranges,
    v1::Cause,
};

use super::{FINAL_STATES, cause_of_untried, count_tasks, ordinals_in, retried_phases, waiting};
use crate::{
    Feature, Rejection, State,
    apply::{
        admission::ChangedJob,
        cancel::{admit_selection, selected},
        dependencies::state_word,
        revisions::{admit_new_spec, revised_settings},
    },
    job::{DependencyState, Edge, Job, Span, TaskPhase},
};

impl State {
    pub(crate) fn admit_retry(&self, retry: &RetryTasks) -> Result<(), Rejection> {
        let id = retry.job_id;
        let job = self.job_to_retry(id)?;
        admit_selection(job, &retry.tasks)?;
        job.admit_all_nodes(&retry.tasks, "retry")?;
        if !self.has(Feature::OneAdmission) {
            return self.admit_legacy_retry(job, retry);
        }

        admit_disjoint(&retry.tasks)?;
        admit_states(retry)?;

        let spans = selected(job, &retry.tasks);
        admit_published(id, job, &spans)?;
        waiting::admit(job, retry, &spans)?;

        let phases = retried_phases(job, retry);
        let queued_tasks = count_tasks(job, &spans, &phases);
        let makes_queued_tasks_wait = !job.ended() && waiting::edges(job, retry).next().is_some();
        if queued_tasks == 0 && !makes_queued_tasks_wait {
            return Err(nothing_to_retry(retry));
        }

        admit_second_start(id, job, &spans, &phases)?;
        self.admit_queue_of_retry(id, job)?;
        self.admit_dependencies_of_retry(job, retry)?;

        if let Some(change) = &retry.change {
            admit_new_spec(id, job, change)?;
            self.admit_new_blobs(job, change)?;
        }

        let new_spec = retry.change.as_ref().map(|change| change.spec.clone());
        self.admit_changed_job(&ChangedJob {
            kind: self.kind_of_retry(retry),
            job,
            settings: revised_settings(job, retry),
            new_spec: new_spec.unwrap_or_default(),
            queued_tasks,
        })
    }

    /// The refusal that every retry of a job would get, whatever it selects or changes.
    pub fn retry_obstacle(&self, id: u64) -> Option<Rejection> {
        self.job_to_retry(id)
            .and_then(|job| self.admit_queue_of_retry(id, job))
            .err()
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

    /// Refuses a retry if the job's queue was deleted.
    pub(super) fn admit_queue_of_retry(&self, id: u64, job: &Job) -> Result<(), Rejection> {
        let queue = &job.settings.queue;
        if self.queues.contains_key(queue) {
            return Ok(());
        }

        let message = format!("the queue `{queue}` of job {id} was deleted");
        let hint = format!("create it again with `millgrid queue create {queue}`");
        Err(Rejection::conflict(ErrorReason::QueueNotFound, message).hint(hint))
    }

    /// Refuses to retry a job that would wait for a dependency which can no longer be met.
    pub(super) fn admit_dependencies_of_retry(
        &self,
        job: &Job,
        retry: &RetryTasks,
    ) -> Result<(), Rejection> {
        let unmet_again = waiting::edges(job, retry).map(|edge| Edge {
            met: false,
            ..edge.clone()
        });
        let unmet = job.after().iter().filter(|edge| !edge.met).cloned();

        let impossible = unmet
            .chain(unmet_again)
            .find(|edge| !edge.is_by_task() && self.bearing(edge) == DependencyState::Impossible);
        let Some(edge) = impossible else {
            return Ok(());
        };

        let id = retry.job_id;
        let condition = edge.word();
        let other = edge.job;
        let outcome = state_word(self.state_of_job(other));
        let message = format!("job {id} waits for {condition} of job {other}, which {outcome}");
        let hint = if self.was_removed(other) {
            format!("job {other} was removed: submit this one again")
        } else if self.jobs.gone(other).is_some() {
            format!("job {other} has moved to the history: submit both again")
        } else {
            format!("retry job {other} first")
        };
        Err(Rejection::conflict(ErrorReason::Dependency, message).hint(hint))
    }
}

/// Refuses a selection that names a task twice, which would be counted twice.
fn admit_disjoint(selection: &[OrdinalRange]) -> Result<(), Rejection> {
    let Some(ordinal) = ranges::repeated_ordinal(selection) else {
        return Ok(());
    };

    let message = format!("the task at position {ordinal} is selected more than once");
    Err(Rejection::invalid("ranges", message))
}

fn admit_states(retry: &RetryTasks) -> Result<(), Rejection> {
    if retry.failed_only && !retry.states.is_empty() {
        let message = "`states` can't be used with `failed_only`";
        return Err(Rejection::invalid("states", message).hint("give one of the two"));
    }

    let final_states = FINAL_STATES.map(|(_, state)| i32::from(state));
    let are_final = retry.states.len() <= final_states.len()
        && retry.states.iter().all(|one| final_states.contains(one));
    if are_final {
        return Ok(());
    }

    let message = "only finished tasks can be retried";
    let hint = "name succeeded, failed, cancelled or skipped, each at most once";
    Err(Rejection::invalid("states", message).hint(hint))
}

/// Refuses a retry while the outputs of any task of these spans are being published.
pub(super) fn admit_published(id: u64, job: &Job, spans: &[Span]) -> Result<(), Rejection> {
    let is_publishing = |span: &Span| {
        let mut records = job.records.range(span.first..span.end);
        records.any(|(ordinal, record)| record.publication().is_some() && span.has(*ordinal))
    };
    if job.counts.publishing == 0 || !spans.iter().any(is_publishing) {
        return Ok(());
    }

    let message =
        format!("outputs of job {id} are being published: those tasks can't be retried now");
    let hint = "retry when it has ended, or name other tasks";
    Err(Rejection::conflict(ErrorReason::Publishing, message).hint(hint))
}

pub(super) fn nothing_to_retry(retry: &RetryTasks) -> Rejection {
    let id = retry.job_id;
    let message = if retry.failed_only {
        format!("job {id} has no matching task that has failed")
    } else if retry.states.is_empty() {
        format!("job {id} has no matching task that has ended")
    } else {
        let states: Vec<String> = retry
            .states()
            .map(|state| state.as_str_name().trim_start_matches("TASK_STATE_"))
            .map(str::to_lowercase)
            .collect();
        format!("job {id} has no {} task to retry", states.join(" or "))
    };

    Rejection::conflict(ErrorReason::NothingToRetry, message)
}

/// Refuses to retry tasks that may run at most once, if any of these spans that is in one of the phases may have started.
pub(super) fn admit_second_start(
    id: u64,
    job: &Job,
    spans: &[Span],
    phases: &[TaskPhase],
) -> Result<(), Rejection> {
    if !job.settings.at_most_once || !may_have_started(job, spans, phases) {
        return Ok(());
    }

    let message = format!("job {id} may run at most once, and these tasks may have started");
    Err(Rejection::conflict(ErrorReason::AtMostOnce, message).hint("submit it as a new job"))
}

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
