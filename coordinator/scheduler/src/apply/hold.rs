//! Hold and release: whether a job's queued tasks may be granted. Running tasks are not affected.

use proto::{ErrorReason, internal::SetHold};

use super::Transition;
use crate::{Outcome, Rejection, State};

impl State {
    pub(crate) fn admit_hold(&self, hold: &SetHold) -> Result<(), Rejection> {
        if self.has_ended("job_id", hold.job_id)? {
            let verb = if hold.hold { "held" } else { "released" };
            return Err(Rejection::conflict(
                ErrorReason::JobEnded,
                format!("job {} has ended and can't be {verb}", hold.job_id),
            ));
        }
        let only_by_cost = self
            .jobs
            .get(hold.job_id)
            .filter(|job| !hold.hold && !job.held);
        match only_by_cost.and_then(|job| self.reason_of_max_cost(hold.job_id, job)) {
            Some(reason) => Err(
                Rejection::conflict(ErrorReason::MaxCostReached, reason.detail).hint(reason.advice),
            ),
            None => Ok(()),
        }
    }

    /// Whether a job has ended, including a job that has moved to the history.
    pub(super) fn has_ended(&self, field: &'static str, id: u64) -> Result<bool, Rejection> {
        match self.jobs.get(id) {
            Some(job) => Ok(job.ended()),
            None if self.jobs.gone(id).is_some() => Ok(true),
            None => Err(Rejection::job_not_found(field, id)),
        }
    }
}

impl Transition<'_> {
    pub fn hold(&mut self, hold: &SetHold) -> Outcome {
        let id = hold.job_id;
        let job = self.state.jobs.get_mut(id).expect("it was looked up");
        if job.held != hold.hold {
            job.held = hold.hold;
            self.touch(id);
        }
        Outcome::Job(id)
    }
}
