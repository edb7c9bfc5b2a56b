//! Failed builds of environments. A worker can't tell whether the fault is its own or the job's, so the task is retried like
//! one that failed to stage, until there is evidence against the job.

use proto::v1::{AttemptKey, Cause};

use crate::{
    Feature, State,
    job::{EndedAttempt, Job},
};

/// The failed builds on one worker that end a task for which no second worker is expected.
const MAX_BUILD_ATTEMPTS: usize = 3;

/// The conclusion from a failed build.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BuildVerdict {
    /// The task is retried, and may wait for another worker.
    WorkerSuspected,
    /// The task is retried a few times, and must not wait for another worker.
    JobSuspected,
    /// The task fails.
    JobAtFault,
}

impl State {
    /// Judges an attempt that is not recorded yet; `None` unless it is a failed build. `is_retryable` is the worker's word, and
    /// false if no packages satisfy the job's requirements.
    pub(super) fn judge_build(
        &self,
        key: &AttemptKey,
        fact: &EndedAttempt,
        is_retryable: bool,
    ) -> Option<BuildVerdict> {
        if !is_failed_build(fact) || !self.has(Feature::BuildRetries) {
            return None;
        }
        let job = self.jobs.get(key.job_id)?;

        // A task that runs proves that the environment can be built, however many workers fail.
        if job.counts.running > 0 && job.settings.nodes() == 0 {
            return Some(BuildVerdict::WorkerSuspected);
        }

        let earlier = sessions_of_failed_builds(job, key.ordinal);
        let has_failed_elsewhere = earlier
            .iter()
            .any(|session| !self.sessions.are_of_one_worker(*session, fact.session));
        if has_failed_elsewhere {
            let may_still_work =
                is_retryable && self.awaits_first_build(key.job_id, job, fact.session);
            return Some(if may_still_work {
                BuildVerdict::WorkerSuspected
            } else {
                BuildVerdict::JobAtFault
            });
        }

        // A wrong package name must fail soon, so it waits only for a worker that has begun with the job.
        let expects_second_opinion = if job.settings.nodes() > 0 {
            // The next attempt is likely to get the same workers.
            false
        } else if is_retryable {
            self.fits_another_worker(job, fact.session)
        } else {
            self.is_leased_to_another_worker(key.job_id, fact.session)
        };

        Some(if expects_second_opinion {
            BuildVerdict::WorkerSuspected
        } else if earlier.len() + 1 < MAX_BUILD_ATTEMPTS {
            BuildVerdict::JobSuspected
        } else {
            BuildVerdict::JobAtFault
        })
    }

    /// Whether a failed build points to a job that runs nowhere. Such a job must fail soon, so no worker stays paused for it.
    pub(super) fn must_build_without_pauses(&self, id: u64, build: Option<BuildVerdict>) -> bool {
        let blames_job = build.is_some_and(|verdict| verdict != BuildVerdict::WorkerSuspected);
        blames_job && self.jobs.get(id).is_some_and(|job| job.counts.running == 0)
    }

    /// Whether no task has failed yet, and another worker without a failure is preparing one. A broken build ends much
    /// sooner than a sound one, so two broken workers would otherwise decide.
    fn awaits_first_build(&self, job_id: u64, job: &Job, session_id: u64) -> bool {
        if job.counts.failed > 0 || job.settings.nodes() > 0 {
            return false;
        }

        self.sessions.iter().any(|(id, other)| {
            let streak = job
                .streaks()
                .and_then(|streaks| streaks.on(&other.descriptor.worker));
            *id != session_id && streak.is_none() && other.holds_task_of(job_id)
        })
    }

    fn fits_another_worker(&self, job: &Job, session_id: u64) -> bool {
        let requirements = &job.settings.requirements;
        self.sessions.iter().any(|(id, other)| {
            *id != session_id
                && other.accepts()
                && requirements.shape_on(&other.descriptor).is_some()
        })
    }

    fn is_leased_to_another_worker(&self, job_id: u64, session_id: u64) -> bool {
        self.sessions
            .iter()
            .any(|(id, other)| *id != session_id && other.holds_task_of(job_id))
    }
}

/// Only a build writes a log before its task has started. That holds for workers of all releases.
fn is_failed_build(fact: &EndedAttempt) -> bool {
    fact.cause == Cause::StageIn && fact.stderr_bytes > 0
}

/// The session of each failed build of a task, or of any node of its job, since the submit or the last `retry`.
fn sessions_of_failed_builds(job: &Job, ordinal: u32) -> Vec<u64> {
    // Each of them was charged as a lost attempt, and a `retry` resets that count.
    let lost = job.records.get(&ordinal).map_or(0, |record| record.lost);
    let ordinals = match job.settings.nodes() {
        0 => ordinal..ordinal + 1,
        nodes => 0..nodes,
    };

    ordinals
        .flat_map(|ordinal| job.facts(ordinal).into_iter().rev().take(lost.into()))
        .filter(is_failed_build)
        .map(|fact| fact.session)
        .collect()
}
