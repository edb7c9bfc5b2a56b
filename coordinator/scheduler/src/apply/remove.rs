//! Removal of jobs that have ended. Only their outcome stays, which a dependent job needs when it is retried.

use std::sync::Arc;

use proto::{ErrorReason, internal::RemoveJob};

use super::Transition;
use crate::{Outcome, Rejection, State, retention::history::Cut};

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
            return Err(Rejection::conflict(
                ErrorReason::JobNotEnded,
                format!("job {id} has not ended and can't be removed"),
            )
            .hint(format!(
                "wait for it, or end it with `millgrid cancel {id}`"
            )));
        }
        let edges = (id, 0)..=(id, u64::MAX);
        // A retry of such a job would take the missing tasks for succeeded ones.
        if let Some((_, other)) = self.indexes.twins.range(edges.clone()).next() {
            return Err(Rejection::conflict(
                ErrorReason::JobNeeded,
                format!("job {other} depends on job {id} task by task"),
            )
            .hint(format!(
                "remove both with `millgrid job rm {id} {other}`, once they have ended"
            )));
        }
        // A dependent may still have to stage this job's outputs.
        match self.indexes.open_dependents.range(edges).next_back() {
            None => self.admit_reported(id),
            Some((_, other)) => Err(Rejection::conflict(
                ErrorReason::JobNeeded,
                format!("job {other} depends on job {id} and has not ended"),
            )
            .hint(format!(
                "wait for it, or end it with `millgrid cancel {other}`"
            ))),
        }
    }

    /// An outbox holds only a job's id, so a removal would lose its row or its message.
    fn admit_reported(&self, id: u64) -> Result<(), Rejection> {
        let (until, hint) = if self.awaits_accounting(id) {
            (
                "it is in the accounting database",
                "try again later; `millgrid cluster status` shows the state of accounting",
            )
        } else if self.awaits_webhook(id) {
            ("its webhook has been called", "try again in a minute")
        } else {
            return Ok(());
        };
        Err(Rejection::conflict(
            ErrorReason::JobNotReported,
            format!("job {id} can't be removed until {until}"),
        )
        .hint(hint))
    }
}

impl Transition<'_> {
    pub fn remove(&mut self, remove: &RemoveJob) -> Outcome {
        let id = remove.job_id;
        let State {
            rules,
            jobs,
            history,
            ..
        } = &mut *self.state;
        match jobs.get(id) {
            Some(job) => {
                history.void(id, job);
                history.set_free(*rules, id, job, false);
                let settings = Arc::clone(&job.settings);
                self.leave(id, Cut::NOWHERE);
                self.state.indexes.drop_if_unused(settings);
            }
            None => jobs.remove_from_history(id),
        }
        Outcome::Job(id)
    }
}
