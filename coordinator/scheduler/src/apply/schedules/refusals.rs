//! Refusals of a run's jobs. A *passing* refusal, such as that of a full or drained queue, decides nothing: the slot
//! stays due, and the run before it goes on.

use proto::{
    ErrorReason,
    internal::{FireSchedule, Refusal, state_schedules::Schedule},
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
        if !self.has(Feature::PatientSchedules) {
            return None;
        }

        // A slot that was missed, or that the leader has refused, submits nothing.
        let slot_ms = fire.slot.as_ref().map(|slot| slot.time_ms);
        if fire.missed_ms == slot_ms || fire.refusal.is_some() {
            return None;
        }

        match self.admit_run(schedule, fire) {
            Err(rejection) if rejection.is_passing() => Some(rejection),
            Err(_) | Ok(()) => None,
        }
    }

    /// The reason why a firing's jobs are refused, by the leader or else by the rules.
    pub(super) fn refusal_of_firing(
        &self,
        schedule: &Schedule,
        fire: &FireSchedule,
    ) -> Option<Refusal> {
        if let Some(refusal) = &fire.refusal {
            return Some(refusal.clone());
        }

        self.admit_run(schedule, fire).err().map(Refusal::from)
    }

    /// The overlap rule's verdict on a firing. A slot that has waited for its turn starts.
    pub(super) fn admission_of_firing(
        &self,
        schedule: &Schedule,
        fire: &FireSchedule,
    ) -> Admission {
        if fire.waited {
            Admission::Start
        } else {
            self.admission(schedule)
        }
    }

    /// Checks the jobs of a firing that starts a run or cancels one. A slot that only waits is checked when it starts.
    fn admit_run(&self, schedule: &Schedule, fire: &FireSchedule) -> Result<(), Rejection> {
        match self.admission_of_firing(schedule, fire) {
            Admission::Start => self.admit_jobs(&schedule.owner, &fire.jobs),
            Admission::Replace if self.has(Feature::PatientSchedules) => {
                self.admit_replacing_run(schedule, fire)
            }
            Admission::Replace | Admission::Wait | Admission::Skip(_) => Ok(()),
        }
    }

    /// Checks the jobs of a run before the unfinished runs, if there are any, are cancelled for it.
    fn admit_replacing_run(
        &self,
        schedule: &Schedule,
        fire: &FireSchedule,
    ) -> Result<(), Rejection> {
        if self.unfinished_runs(schedule).is_empty() {
            return Ok(());
        }

        match self.admit_jobs(&schedule.owner, &fire.jobs) {
            // The run that is replaced may be what fills the queue.
            Err(rejection) if rejection.code == Code::ResourceExhausted => {
                let after_cancel = self.without_runs(schedule.id);
                after_cancel.admit_jobs(&schedule.owner, &fire.jobs)
            }
            result => result,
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
