//! Workers that are paused for jobs, and the failed tasks that point to their workers.

use std::collections::BTreeSet;

use proto::v1;

use crate::{
    State,
    job::{Job, TaskPhase},
    limits,
};

/// The most failed tasks, and the most succeeded ones, that are compared by worker. `apply/streaks/successes.rs` uses the
/// same sample, so a change needs a new version of the rules.
const MAX_COMPARED_TASKS: usize = 2_000;
/// The most indexes that an answer lists.
const MAX_INDEXES: usize = 100;

/// A finished task, and the worker of its last attempt.
pub(crate) struct PlacedTask<'s> {
    ordinal: u32,
    pub worker: &'s str,
}

impl State {
    /// Whether a worker gets only trial tasks of a job.
    pub fn is_paused_for(&self, worker: &str, job_id: u64) -> bool {
        let job = self.jobs.get(job_id);
        job.is_some_and(|job| job.settings.requirements.is_paused_on(worker))
    }

    /// The number of present workers that a long streak has paused for an unfinished job.
    pub fn paused_worker_count(&self) -> u64 {
        let workers = self.indexes.pauses.workers();
        workers
            .filter(|worker| self.sessions.has_worker(worker))
            .count() as u64
    }

    /// Adds a worker's pauses to its view.
    pub(super) fn with_pauses(&self, mut worker: v1::Worker) -> v1::Worker {
        let Some(jobs) = self.indexes.pauses.jobs_of(&worker.name) else {
            return worker;
        };
        let newest = jobs.get_max().expect("an empty set is removed");
        let others = match jobs.len() - 1 {
            0 => String::new(),
            count => format!(" and {count} more"),
        };

        if !worker.reason.is_empty() {
            worker.reason += "; ";
        }
        worker.reason +=
            &format!("paused for job {newest}{others}, whose tasks keep failing there");
        worker.paused_jobs = jobs.len() as u32;
        worker
    }

    /// The failed tasks of a job for which their workers are the likely cause; `None` if there are none. Until a task has
    /// succeeded on another worker, bad rows explain the failures as well.
    pub fn worker_failures(&self, id: u64) -> Option<v1::WorkerFailures> {
        let job = self.jobs.get(id)?;
        if job.counts.failed == 0 || job.counts.succeeded == 0 || job.settings.nodes() > 0 {
            return None;
        }

        let mut failed: Vec<PlacedTask> = self.placed_tasks(job, TaskPhase::Failed).collect();
        if !self.has_one_failing_worker(job, &failed) {
            failed.retain(|task| job.settings.requirements.is_paused_on(task.worker));
        }
        if failed.is_empty() {
            return None;
        }

        let workers: BTreeSet<&str> = failed.iter().map(|task| task.worker).collect();
        let mut succeeded = self.placed_tasks(job, TaskPhase::Succeeded);
        let works_elsewhere = succeeded.any(|task| !workers.contains(task.worker));
        if !works_elsewhere {
            return None;
        }

        let indexes = failed.iter().filter_map(|task| job.index_of(task.ordinal));
        Some(v1::WorkerFailures {
            workers: workers.into_iter().map(str::to_owned).collect(),
            count: failed.len() as u64,
            indexes: indexes.take(MAX_INDEXES).collect(),
        })
    }

    /// Whether all failed tasks ran on one worker, and all succeeded ones on others. This outlasts the worker's streak.
    fn has_one_failing_worker(&self, job: &Job, failed: &[PlacedTask]) -> bool {
        if failed.len() < limits::STREAK_FAILURES as usize {
            return false;
        }

        let worker = failed[0].worker;
        let mut succeeded = self.placed_tasks(job, TaskPhase::Succeeded);
        failed.iter().all(|task| task.worker == worker)
            && succeeded.all(|task| task.worker != worker)
    }

    /// A job's first tasks in a final phase, without those whose failure no worker can have caused.
    pub(crate) fn placed_tasks<'s>(
        &'s self,
        job: &'s Job,
        phase: TaskPhase,
    ) -> impl Iterator<Item = PlacedTask<'s>> {
        let next_from = move |from| job.tasks.next(from, phase).map(|(ordinal, _)| ordinal);
        let ordinals = std::iter::successors(next_from(0), move |ordinal| next_from(ordinal + 1));

        ordinals
            .take(MAX_COMPARED_TASKS)
            .filter_map(move |ordinal| {
                let attempt = job.newest_fact(ordinal)?;
                let worker = self.sessions.worker_name(attempt.session)?;
                let counts = phase == TaskPhase::Succeeded || job.may_blame_worker(&attempt);
                counts.then_some(PlacedTask { ordinal, worker })
            })
    }
}
