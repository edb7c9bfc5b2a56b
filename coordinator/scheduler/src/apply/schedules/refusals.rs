//! Refusals of a run's jobs. A *passing* refusal, such as that of a full or drained queue, decides nothing: the slot
//! stays due, and the run before it goes on.

use proto::{
    ErrorReason,
    internal::{FireSchedule, state_schedules::Schedule},
};

use crate::{Code, Feature, Rejection, State, apply::Transition, submission::schedules::Admission};

impl Rejection {
    /// Whether a submit that was refused for this reason may be accepted later as it is.
    pub fn is_passing(&self) -> bool {
        self.code == Code::ResourceExhausted || self.reason == ErrorReason::QueueDraining
    }
}

impl State {
    /// The passing refusal that a firing has to wait out, if there is one.
    pub fn passing_refusal(&self, schedule: &Schedule, fire: &FireSchedule) -> Option<Rejection> {
        let is_missed = fire.missed_ms == fire.slot.as_ref().map(|slot| slot.time_ms);
        if is_missed || fire.refusal.is_some() || !self.has(Feature::PatientSchedules) {
            return None;
        }
        self.admit_run(schedule, fire)
            .err()
            .filter(Rejection::is_passing)
    }

    /// Checks the jobs of a firing that starts a run or cancels one. A slot that only waits is checked when it starts.
    pub(super) fn admit_run(
        &self,
        schedule: &Schedule,
        fire: &FireSchedule,
    ) -> Result<(), Rejection> {
        let admit = |state: &Self| state.admit_jobs(&schedule.owner, &fire.jobs);
        match if fire.waited {
            Admission::Start
        } else {
            self.admission(schedule)
        } {
            Admission::Start => admit(self),
            Admission::Replace
                if self.has(Feature::PatientSchedules)
                    && !self.unfinished_runs(schedule).is_empty() =>
            {
                match admit(self) {
                    // The run that is replaced may be what fills the queue.
                    Err(full) if full.code == Code::ResourceExhausted => {
                        admit(&self.without_runs(schedule.id))
                    }
                    admitted => admitted,
                }
            }
            Admission::Replace | Admission::Wait | Admission::Skip(_) => Ok(()),
        }
    }

    /// The state as it would be after a schedule's runs were cancelled.
    fn without_runs(&self, id: u64) -> Self {
        let mut state = self.clone();
        let mut transition = Transition::new(&mut state);
        transition.cancel_runs(id);
        transition.settle();
        state
    }
}
