//! Removal of jobs that have ended. Only their outcome stays, which a dependent job needs when it is retried.

use std::sync::Arc;

use proto::{ErrorReason, internal::RemoveJob};

use super::{Transition, dependencies::jobs_waiting_for};
use crate::{Feature, Outcome, Rejection, State, retention::history::Cut};

impl State {
    /// Whether a job of this number existed and was removed.
    pub fn was_removed(&self, job: u64) -> bool {
        self.jobs.remains(job).is_some_and(|gone| gone.is_removed())
    }

    /// The number of removed jobs.
    pub fn removed_jobs(&self) -> u64 {
        self.jobs.removed()
    }

    /// Owners whose newest job was removed or is in the history. `last` goes on meaning that job, so that a repeated
    /// `job rm last` hits no other.
    pub(crate) fn removed_newest(&self) -> impl Iterator<Item = (&Arc<str>, &u64)> {
        self.indexes
            .newest
            .iter()
            .filter(|(_, job)| self.jobs.remains(**job).is_some())
    }

    pub(crate) fn admit_remove(&self, remove: &RemoveJob) -> Result<(), Rejection> {
        let id = remove.job_id;
        if !self.has_ended("job_id", id)? {
            let message = format!("job {id} has not ended and can't be removed");
            let hint = format!("wait for it, or end it with `millgrid cancel {id}`");
            return Err(Rejection::conflict(ErrorReason::JobNotEnded, message).hint(hint));
        }

        // A retry of such a job would take the missing tasks for succeeded ones.
        if let Some(other) = jobs_waiting_for(&self.indexes.twins, id).next() {
            let message = format!("job {other} depends on job {id} task by task");
            let hint =
                format!("remove both with `millgrid job rm {id} {other}`, once they have ended");
            return Err(Rejection::conflict(ErrorReason::JobNeeded, message).hint(hint));
        }

        // A dependent may still have to stage this job's outputs.
        if let Some(other) = jobs_waiting_for(&self.indexes.open_dependents, id).next_back() {
            let message = format!("job {other} depends on job {id} and has not ended");
            let hint = format!("wait for it, or end it with `millgrid cancel {other}`");
            return Err(Rejection::conflict(ErrorReason::JobNeeded, message).hint(hint));
        }

        self.admit_reported(id)
    }

    /// Refuses to remove a job whose accounting row is still to be written, since that sums up all its attempts. Without
    /// copies of jobs in the outboxes, the same goes for a webhook.
    fn admit_reported(&self, id: u64) -> Result<(), Rejection> {
        if self.awaits_accounting(id) {
            let message =
                format!("job {id} can't be removed until it is in the accounting database");
            let hint = "try again later; `millgrid cluster status` shows the state of accounting";
            return Err(Rejection::conflict(ErrorReason::JobNotReported, message).hint(hint));
        }

        if !self.has(Feature::EveryEnd) && self.awaits_webhook(id) {
            let message = format!("job {id} can't be removed until its webhook has been called");
            let hint = "try again in a minute";
            return Err(Rejection::conflict(ErrorReason::JobNotReported, message).hint(hint));
        }

        Ok(())
    }
}

impl Transition<'_> {
    pub fn remove(&mut self, remove: &RemoveJob) -> Outcome {
        let id = remove.job_id;
        self.state.copy_job_for_waiting_ends(id);

        let Some(job) = self.state.jobs.get(id) else {
            self.state.jobs.remove_from_history(id);
            return Outcome::Job(id);
        };

        self.state.history.void(id, job);
        self.state
            .history
            .set_free(self.state.rules, id, job, false);

        let settings = Arc::clone(&job.settings);
        self.leave(id, Cut::NOWHERE);
        self.state.indexes.drop_if_unused(settings);

        Outcome::Job(id)
    }
}
