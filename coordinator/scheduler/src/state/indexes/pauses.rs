//! The unfinished jobs with suspect streaks, by the time of their review and by paused worker.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::job::Job;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PauseIndex {
    /// Log time, job.
    reviews: OrdSet<(u64, u64)>,
    /// Only the pauses with a long streak. One that merely saves a task's last retry is no news to an operator.
    jobs_by_worker: OrdMap<Arc<str>, OrdSet<u64>>,
}

impl PauseIndex {
    pub fn insert(&mut self, id: u64, job: &Job) {
        let Some(review_ms) = review_ms(job) else {
            return;
        };
        self.reviews.insert((review_ms, id));

        for streak in job.pauses().filter(|streak| streak.is_long()) {
            self.jobs_by_worker
                .entry(streak.worker.clone())
                .or_default()
                .insert(id);
        }
    }

    /// Undoes [`Self::insert`]. The job's review time and paused workers must not have changed since.
    pub fn remove(&mut self, id: u64, job: &Job) {
        let Some(review_ms) = review_ms(job) else {
            return;
        };
        self.reviews.remove(&(review_ms, id));

        for worker in &job.settings.requirements.paused_workers {
            let Some(jobs) = self.jobs_by_worker.get_mut(worker) else {
                continue;
            };
            jobs.remove(&id);
            if jobs.is_empty() {
                self.jobs_by_worker.remove(worker);
            }
        }
    }

    /// The log time and the job of the earliest review.
    pub fn next_review(&self) -> Option<(u64, u64)> {
        self.reviews.get_min().copied()
    }

    pub fn reviewed_jobs(&self) -> impl Iterator<Item = u64> {
        self.reviews.iter().map(|(_, id)| *id)
    }

    /// The paused workers, including those that have left.
    pub fn workers(&self) -> impl Iterator<Item = &Arc<str>> {
        self.jobs_by_worker.keys()
    }

    pub fn jobs_of(&self, worker: &str) -> Option<&OrdSet<u64>> {
        self.jobs_by_worker.get(worker)
    }
}

fn review_ms(job: &Job) -> Option<u64> {
    job.streaks()?.review_ms
}
