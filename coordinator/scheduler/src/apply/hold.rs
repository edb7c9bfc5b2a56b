//! Hold and release: whether a job's queued tasks may be granted. Running tasks are not affected.

use proto::{ErrorReason, internal::SetHold};

use super::Transition;
use crate::{Outcome, Rejection, State};

impl State {
    pub(crate) fn admit_hold(&self, hold: &SetHold) -> Result<(), Rejection> {
        let id = hold.job_id;
        if self.has_ended("job_id", id)? {
            let verb = if hold.hold { "held" } else { "released" };
            let message = format!("job {id} has ended and can't be {verb}");
            return Err(Rejection::conflict(ErrorReason::JobEnded, message));
        }

        // A release would do nothing for a job that only its cost limit holds.
        let job = self.jobs.get(id).expect("it has not ended");
        let releases_nothing = !hold.hold && !job.held;
        if releases_nothing && let Some(reason) = self.reason_of_max_cost(id, job) {
            let rejection = Rejection::conflict(ErrorReason::MaxCostReached, reason.detail);
            return Err(rejection.hint(reason.advice));
        }

        Ok(())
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
