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
    job::{DependencyState, EndedAttempt, Job, Span, TaskPhase},
    limits,
    retention::owners::Holdings,
};

impl State {
    pub(crate) fn admit_retry(&self, retry: &RetryTasks) -> Result<(), Rejection> {
        let id = retry.job_id;
        let job = self.jobs.get(id).ok_or_else(|| {
            if self.jobs.gone(id).is_none() {
                return Rejection::job_not_found("job_id", id);
            }
            let message = format!("job {id} has moved to the history and can't be retried");
            Rejection::conflict(ErrorReason::JobMoved, message)
                .hint("submit it again; `millgrid cluster history` shows how long ended jobs can be retried")
        })?;
        admit_selection(job, &retry.tasks)?;
        job.admit_all_nodes(&retry.tasks, "retry")?;
        self.admit_revision(job, retry)?;
        let spans = selected(job, &retry.tasks);
        let publishing = |span: &Span| {
            let mut within = job.records.range(span.first..span.end);
            within.any(|(ordinal, one)| one.publication().is_some() && span.has(*ordinal))
        };
        if job.counts.publishing > 0 && spans.iter().any(publishing) {
            let message = format!(
                "outputs of job {id} are being published: those tasks can't be retried now"
            );
            return Err(Rejection::conflict(ErrorReason::Publishing, message)
                .hint("retry when it has ended, or name other tasks"));
        }
        let count: u64 = places(job, is_failed_only(job, retry))
            .iter()
            .flat_map(|place| {
                spans
                    .iter()
                    .map(move |span| u64::from(job.tasks.count_of(span, *place)))
            })
            .sum();
        if count == 0 {
            let kind = if retry.failed_only { "failed" } else { "ended" };
            return Err(Rejection::conflict(
                ErrorReason::NothingToRetry,
                format!("job {id} has no matching task that has {kind}"),
            ));
        }
        if !self.queues.contains_key(&job.settings.queue) {
            let message = format!("the queue `{}` of job {id} was deleted", job.settings.queue);
            return Err(
                Rejection::conflict(ErrorReason::QueueNotFound, message).hint(format!(
                    "create it again with `millgrid queue create {}`",
                    job.settings.queue
                )),
            );
        }
        if self.has(Feature::Quotas) {
            self.admit_waiting(&job.settings.owner, &job.settings.queue, count)?;
        }
        if job.settings.at_most_once && self.started_once(job, &spans, retry.failed_only) {
            let message =
                format!("job {id} may run at most once, and these tasks may have started");
            return Err(Rejection::conflict(ErrorReason::AtMostOnce, message)
                .hint("submit it as a new job"));
        }
        if self.has(Feature::OwnerShares) {
            self.admit_share(
                &job.settings.owner,
                Holdings::of_tasks(count, job.settings.requirements.has_outputs),
            )?;
        } else if self.indexes.owners.all.tasks + count > limits::UNENDED_TASKS {
            return Err(Rejection::exhausted(
                ErrorReason::TooManyTasks,
                "ranges",
                "the grid is full",
            )
            .hint("retry it later"));
        }
        self.admit_dependencies_of_retry(id, job)
    }

    /// Refuses to retry a job that was never released and has a dependency that can no longer be met.
    fn admit_dependencies_of_retry(&self, id: u64, job: &Job) -> Result<(), Rejection> {
        if job.released {
            return Ok(());
        }
        for edge in job
            .after()
            .iter()
            .filter(|edge| !edge.met && !edge.is_by_task())
        {
            let state = self.state_of_job(edge.job);
            if self.bearing(edge) == DependencyState::Impossible {
                let word = edge.word();
                let other = edge.job;
                let message = format!(
                    "job {id} waits for {word} of job {other}, which {}",
                    state_word(state)
                );
                let hint = if self.was_removed(other) {
                    format!("job {other} was removed: submit this one again")
                } else {
                    format!("retry job {other} first")
                };
                return Err(Rejection::conflict(ErrorReason::Dependency, message).hint(hint));
            }
        }
        Ok(())
    }

    fn started_once(&self, job: &Job, spans: &[Span], failed_only: bool) -> bool {
        // After a recovery from a lost grid, a task without any attempt may have started in the old grid.
        let lost = job
            .extra
            .as_deref()
            .is_some_and(|extra| extra.stopped_cause == Cause::WorkerLost);
        let started = |fact: EndedAttempt| fact.session != 0 || fact.cause == Cause::WorkerLost;
        places(job, failed_only).iter().any(|place| {
            ordinals_in(job, spans, *place)
                .any(|ordinal| job.newest_fact(ordinal).map_or(lost, started))
        })
    }
}

/// Whether a retry leaves out the tasks that didn't fail. A multi-node job with a failed node needs all its nodes again.
fn is_failed_only(job: &Job, retry: &RetryTasks) -> bool {
    retry.failed_only && (job.settings.nodes() == 0 || job.counts.failed == 0)
}

fn places(job: &Job, failed_only: bool) -> &'static [TaskPhase] {
    match failed_only {
        // The tasks behind a failed one were skipped because of it.
        true if job.settings.sequential && job.counts.failed > 0 => {
            &[TaskPhase::Failed, TaskPhase::Skipped]
        }
        true => &[TaskPhase::Failed],
        false => &TaskPhase::ENDS,
    }
}

pub(crate) fn ordinals_in<'j>(
    job: &'j Job,
    spans: &'j [Span],
    place: TaskPhase,
) -> impl Iterator<Item = u32> + 'j {
    spans.iter().flat_map(move |span| {
        let mut at = span.first;
        std::iter::from_fn(move || {
            let (run, count) = job
                .tasks
                .next(at, place)
                .filter(|(run, _)| *run < span.end)?;
            at = (run + count).min(span.end);
            Some((span.next_from(run)..at).step_by(span.step as usize))
        })
        .flatten()
    })
}

impl Transition<'_> {
    pub fn retry(&mut self, retry: &RetryTasks) -> Outcome {
        let id = retry.job_id;
        let now_ms = self.state.time_ms;
        let job = self.state.jobs.get_mut(id).expect("it was looked up");
        let spans = selected(job, &retry.tasks);
        forget_failures(job, &spans);
        let by_task = job.waits_by_task();
        let to = if by_task {
            TaskPhase::Blocked
        } else {
            TaskPhase::Pending
        };
        for place in places(job, is_failed_only(job, retry)) {
            for span in &spans {
                let moved = job.tasks.shift_span(span, *place, to);
                *job.counts.ended_mut(*place) -= moved;
                *(if by_task {
                    &mut job.counts.blocked
                } else {
                    &mut job.counts.pending
                }) += moved;
            }
        }
        if job.released {
            job.start_limits(now_ms);
        }
        if let Some(extra) = job.extra.as_deref_mut() {
            extra.reason = None;
        }
        for Span { first, end, .. } in spans {
            self.touch_range(id, first, end - first);
            if by_task {
                self.weigh_twins(id, first, end);
            }
        }
        self.revise(retry);
        self.settle();
        self.weigh_dependencies(id);
        Outcome::Job(id)
    }
}

/// Takes the failed tasks of these spans out of their groups.
fn forget_failures(job: &mut Job, spans: &[Span]) {
    let failed: u32 = spans
        .iter()
        .map(|span| job.tasks.count_of(span, TaskPhase::Failed))
        .sum();
    if failed == 0 {
        return;
    }
    if failed == job.counts.failed {
        job.extra_mut().failures = crate::job::Failures::default();
        return;
    }
    let untried = job
        .extra
        .as_deref()
        .map_or(Cause::Unspecified, |extra| extra.stopped_cause);
    let last = |ordinal| {
        let tried = job
            .newest_fact(ordinal)
            .filter(|fact| fact.place == TaskPhase::Failed);
        (
            ordinal,
            tried.unwrap_or_else(|| EndedAttempt {
                cause: untried,
                ..given_back(0, 0)
            }),
        )
    };
    let facts: Vec<_> = ordinals_in(job, spans, TaskPhase::Failed)
        .map(last)
        .collect();
    for (ordinal, fact) in facts {
        job.extra_mut().failures.remove(ordinal, &fact);
    }
}
