//! The firing of a slot. One command records the slot and submits its jobs, so no failover can do one without the other.

use proto::{
    ErrorReason,
    internal::{
        CancelTasks, FireSchedule, Slot,
        state_schedules::{Run, Schedule},
    },
    v1::{RunTrigger, SlotReason},
};

use super::renew;
use crate::{
    Outcome, Rejection, ScheduleOutcome, State,
    apply::{Transition, cancel::cut, owner_of},
    limits,
    submission::schedules::{Admission, jobs_of},
};

impl State {
    pub(crate) fn admit_fire(&self, fire: &FireSchedule) -> Result<(), Rejection> {
        let schedule = self.find_schedule(owner_of(&fire.request), &fire.name)?;
        let name = &schedule.name;
        let Some(slot) = &fire.slot else {
            return Err(Rejection::invalid("slot", "the slot is missing"));
        };

        if schedule.version != fire.version {
            let message = format!("schedule `{name}` has just been changed");
            let rejection = Rejection::conflict(ErrorReason::ScheduleChanged, message);
            return Err(rejection.hint("try again"));
        }

        if !fire.waited && fire.trigger() == RunTrigger::Manual {
            return self.admit_manual_run(schedule, fire);
        }

        if !self.is_slot_due(schedule, slot, fire) {
            let message = format!("slot {} of schedule `{name}` is not due", slot.text);
            return Err(Rejection::conflict(ErrorReason::StaleSlot, message));
        }

        match self.passing_refusal(schedule, fire) {
            Some(rejection) => Err(rejection),
            None => Ok(()),
        }
    }

    /// Refuses a manual run that would get no jobs. The caller is told why, so nothing needs to be recorded.
    fn admit_manual_run(&self, schedule: &Schedule, fire: &FireSchedule) -> Result<(), Rejection> {
        self.admit_credentials(fire.caller.as_ref())?;

        if let Admission::Skip(why) = self.admission(schedule) {
            let message = format!("schedule `{}` can't start a run: {why}", schedule.name);
            let hint =
                "wait for that run or cancel it, or set the schedule with another `--overlap`";
            return Err(Rejection::conflict(ErrorReason::Overlap, message).hint(hint));
        }

        self.admit_jobs(&schedule.owner, &fire.jobs)
    }

    /// Whether a slot is the waiting one that may start now, or a new slot of an active schedule's cron expression.
    fn is_slot_due(&self, schedule: &Schedule, slot: &Slot, fire: &FireSchedule) -> bool {
        if fire.waited {
            return self.startable_slot(schedule) == Some((slot, fire.trigger()));
        }

        fire.trigger() == RunTrigger::Cron
            && schedule.paused.is_none()
            && slot.time_ms > schedule.last_slot_ms
    }
}

impl Transition<'_> {
    pub fn fire(&mut self, fire: &FireSchedule) -> Outcome {
        let id = self.schedule_id(owner_of(&fire.request), &fire.name);
        let slot = fire.slot.clone().unwrap_or_default();
        let slot_ms = slot.time_ms;
        let mut run = Run {
            slot: Some(slot),
            trigger: fire.trigger,
            ..Run::default()
        };
        let mut outcome = ScheduleOutcome {
            id,
            ..ScheduleOutcome::default()
        };

        let schedule = self.state.schedules.get_mut(id);
        if fire.waited {
            run.number = take_waiting_slot(schedule);
        } else if fire.trigger() == RunTrigger::Manual {
            renew(schedule, &fire.caller, self.state.wall_ms);
        } else {
            let previous_slot_ms = schedule.last_slot_ms;
            schedule.last_slot_ms = slot_ms;
            self.record_missed_slots(fire, previous_slot_ms, &mut outcome);

            let is_missed_itself = fire.missed_ms == Some(slot_ms);
            if is_missed_itself {
                outcome.refused = ErrorReason::Missed.to_string();
                return Outcome::Schedule(outcome);
            }
        }

        self.decide_run(fire, run, &mut outcome);
        Outcome::Schedule(outcome)
    }

    /// Records the slots that were missed after the previous one, if there are any, as one run without jobs.
    fn record_missed_slots(
        &mut self,
        fire: &FireSchedule,
        previous_slot_ms: i64,
        outcome: &mut ScheduleOutcome,
    ) {
        let Some(missed_ms) = fire.missed_ms else {
            return;
        };
        if missed_ms <= previous_slot_ms {
            return;
        }

        let newest_missed = Slot {
            time_ms: missed_ms,
            text: String::new(),
        };
        let gap = Run {
            slot: Some(newest_missed),
            trigger: fire.trigger,
            missed_after_ms: Some(previous_slot_ms),
            ..Run::default()
        };

        let detail = "the grid could not fire the slots up to this one in time";
        outcome.run = self.skip_run(outcome.id, gap, SlotReason::Missed, detail);
        outcome.skipped += 1;
    }

    /// Starts a run, lets it wait, or records why it has no jobs.
    fn decide_run(&mut self, fire: &FireSchedule, run: Run, outcome: &mut ScheduleOutcome) {
        let id = outcome.id;
        let schedule = self.state.schedule_by_id(id).expect("it was looked up");

        // The refusal comes first, so that a refused slot replaces nothing.
        if let Some(refusal) = self.state.refusal_of_firing(schedule, fire) {
            outcome.run = self.skip_run(id, run, SlotReason::Refused, &refusal.message);
            outcome.skipped += 1;
            outcome.refused = refusal.reason;
            return;
        }

        match self.state.admission_of_firing(schedule, fire) {
            Admission::Start => self.start_run(fire, run, outcome),
            Admission::Wait => outcome.run = self.let_run_wait(id, run),
            Admission::Replace => {
                let detail = "a later slot replaced it";
                outcome.skipped += self.drop_waiting(id, SlotReason::Overlap, detail);
                self.cancel_runs(id);
                outcome.run = self.let_run_wait(id, run);
            }
            Admission::Skip(why) => {
                outcome.run = self.skip_run(id, run, SlotReason::Overlap, &why);
                outcome.skipped += 1;
                outcome.refused = ErrorReason::Overlap.to_string();
            }
        }
    }

    /// Submits a run's jobs, and records the run as active.
    fn start_run(&mut self, fire: &FireSchedule, mut run: Run, outcome: &mut ScheduleOutcome) {
        let id = outcome.id;
        let schedule = self.state.schedule_by_id(id).expect("it was looked up");
        let unfinished = self.state.unfinished_runs(schedule);
        let mut active: Vec<Run> = unfinished.into_iter().cloned().collect();

        let owner = self.state.indexes.owner(&schedule.owner);
        let first_job = self.state.jobs.len() + 1;
        for job in &fire.jobs {
            self.accept(owner.clone(), first_job, job);
        }

        run.first_job = first_job;
        run.jobs = fire.jobs.len() as u32;
        outcome.run = self.record_run(id, &mut run);
        outcome.first_job = first_job;

        active.push(run);
        self.state.schedules.get_mut(id).active = active;
    }

    /// Records a run that waits for the earlier ones to end. Returns its number.
    fn let_run_wait(&mut self, id: u64, mut run: Run) -> u32 {
        run.reason = SlotReason::Waiting.into();
        let number = self.record_run(id, &mut run);

        self.state.schedules.get_mut(id).waiting = Some(run);
        number
    }

    /// Cancels the unfinished runs, except those of a backfill.
    pub(super) fn cancel_runs(&mut self, id: u64) {
        let schedule = self.state.schedule_by_id(id).expect("it was looked up");
        let reason = format!("a later run of schedule `{}` replaced it", schedule.name);
        let job_ids: Vec<u64> = schedule
            .active
            .iter()
            .filter(|run| run.trigger() != RunTrigger::Backfill)
            .flat_map(jobs_of)
            .collect();

        for job_id in job_ids {
            self.cancel(&CancelTasks {
                job_id,
                reason: reason.clone(),
                ..CancelTasks::default()
            });
        }
    }

    /// Gives up the run that waits. Returns 1 if there was one.
    pub(super) fn drop_waiting(&mut self, id: u64, reason: SlotReason, detail: &str) -> u32 {
        let Some(waiting) = self.state.schedules.get_mut(id).waiting.take() else {
            return 0;
        };
        self.skip_run(id, waiting, reason, detail);
        1
    }

    /// Records a slot without jobs, and posts its event. Returns the run's number.
    fn skip_run(&mut self, id: u64, mut run: Run, reason: SlotReason, detail: &str) -> u32 {
        run.reason = reason.into();
        run.detail = cut(detail, limits::REFUSAL_BYTES).to_owned();
        let number = self.record_run(id, &mut run);

        self.state.post_skipped_slot(id, number);
        number
    }

    /// Stores a copy of a run in place of its earlier record. A run without such a record gets the next number, and is
    /// stored as the newest. Returns the run's number.
    fn record_run(&mut self, id: u64, run: &mut Run) -> u32 {
        let schedule = self.state.schedules.get_mut(id);
        let mut records = schedule.runs.iter_mut();
        if let Some(earlier) = records.find(|record| record.number == run.number) {
            earlier.clone_from(run);
            return run.number;
        }

        // The numbers wrap around to 1, because 0 means that a run has none.
        schedule.last_run = schedule.last_run.checked_add(1).unwrap_or(1);
        run.number = schedule.last_run;

        if schedule.runs.len() >= limits::SCHEDULE_RUNS {
            schedule.runs.remove(0);
        }
        schedule.runs.push(run.clone());

        run.number
    }
}

/// Removes the slot that has waited: the one that the overlap rule queued, or else the first of the backfill. Returns
/// the number of its run, which is 0 for a backfill's slot because that isn't recorded yet.
fn take_waiting_slot(schedule: &mut Schedule) -> u32 {
    if let Some(waiting) = schedule.waiting.take() {
        return waiting.number;
    }

    schedule.backfill.remove(0);
    0
}
