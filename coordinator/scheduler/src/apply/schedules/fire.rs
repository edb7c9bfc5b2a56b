//! The firing of a slot. One command records the slot and submits its jobs, so no failover can do one without the other.

use proto::{
    ErrorReason,
    internal::{CancelTasks, FireSchedule, Refusal, Slot, state_schedules::Run},
    v1::{RunTrigger, SlotReason},
};

use super::{owner_of, renew};
use crate::{
    Outcome, Rejection, ScheduleOutcome, State,
    apply::{Transition, cancel::cut},
    limits,
    submission::schedules::{Admission, jobs_of},
};

impl State {
    pub(crate) fn admit_fire(&self, fire: &FireSchedule) -> Result<(), Rejection> {
        let schedule = self.find_schedule(owner_of(&fire.request), &fire.name)?;
        let name = &schedule.name;
        let slot = fire
            .slot
            .as_ref()
            .ok_or_else(|| Rejection::invalid("slot", "the slot is missing"))?;
        if schedule.version != fire.version {
            return Err(Rejection::conflict(
                ErrorReason::ScheduleChanged,
                format!("schedule `{name}` has just been changed"),
            )
            .hint("try again"));
        }
        let is_next = match (fire.waited, fire.trigger()) {
            (true, trigger) => self.startable_slot(schedule) == Some((slot, trigger)),
            (false, RunTrigger::Cron) => {
                schedule.paused.is_none() && slot.time_ms > schedule.last_slot_ms
            }
            (false, RunTrigger::Manual) => {
                // The caller is told why there is no run, so nothing needs to be recorded.
                self.admit_credentials(fire.caller.as_ref())?;
                if let Admission::Skip(why) = self.admission(schedule) {
                    return Err(Rejection::conflict(
                        ErrorReason::Overlap,
                        format!("schedule `{name}` can't start a run: {why}"),
                    )
                    .hint("wait for that run or cancel it, or set the schedule with another `--overlap`"));
                }
                return self.admit_jobs(&schedule.owner, &fire.jobs);
            }
            (false, RunTrigger::Backfill | RunTrigger::Unspecified) => false,
        };
        if is_next {
            return self.passing_refusal(schedule, fire).map_or(Ok(()), Err);
        }
        Err(Rejection::conflict(
            ErrorReason::StaleSlot,
            format!("slot {} of schedule `{name}` is not due", slot.text),
        ))
    }
}

impl Transition<'_> {
    pub fn fire(&mut self, fire: &FireSchedule) -> Outcome {
        let id = self.schedule_id(owner_of(&fire.request), &fire.name);
        let wall_ms = self.state.wall_ms;
        let slot = fire.slot.clone().unwrap_or_default();
        let mut outcome = ScheduleOutcome {
            id,
            ..ScheduleOutcome::default()
        };
        let schedule = self.state.schedules.get_mut(id);
        let mut number = 0;
        if fire.waited {
            match schedule.waiting.take() {
                Some(waiting) => number = waiting.number,
                None => drop(schedule.backfill.remove(0)),
            }
        } else if fire.trigger() == RunTrigger::Manual {
            renew(schedule, &fire.caller, wall_ms);
        } else {
            let before_ms = std::mem::replace(&mut schedule.last_slot_ms, slot.time_ms);
            if let Some(time_ms) = fire.missed_ms.filter(|missed_ms| *missed_ms > before_ms) {
                let slot = Some(Slot {
                    time_ms,
                    text: String::new(),
                });
                let gap = Run {
                    slot,
                    trigger: fire.trigger,
                    missed_after_ms: Some(before_ms),
                    ..Run::default()
                };
                let detail = "the grid could not fire the slots up to this one in time";
                (outcome.run, outcome.skipped) =
                    (self.skip_run(id, gap, SlotReason::Missed, detail), 1);
            }
            if fire.missed_ms == Some(slot.time_ms) {
                return Outcome::Schedule(ScheduleOutcome {
                    refused: ErrorReason::Missed.to_string(),
                    ..outcome
                });
            }
        }
        let run = Run {
            number,
            slot: Some(slot),
            trigger: fire.trigger,
            ..Run::default()
        };
        self.decide_run(fire, run, &mut outcome);
        Outcome::Schedule(outcome)
    }

    /// Starts a run, lets it wait, or records why it has no jobs.
    fn decide_run(&mut self, fire: &FireSchedule, run: Run, outcome: &mut ScheduleOutcome) {
        let id = outcome.id;
        let schedule = self.state.schedule_by_id(id).expect("it was looked up");
        let admission = if fire.waited {
            Admission::Start
        } else {
            self.state.admission(schedule)
        };
        // A refused slot replaces nothing.
        let refusal = fire.refusal.clone().or_else(|| {
            self.state
                .admit_run(schedule, fire)
                .err()
                .map(Refusal::from)
        });
        let (reason, code, detail) = match (refusal, admission) {
            (Some(refusal), _) => (SlotReason::Refused, refusal.reason, refusal.message),
            (None, Admission::Skip(why)) => {
                (SlotReason::Overlap, ErrorReason::Overlap.to_string(), why)
            }
            (None, Admission::Start) => {
                (outcome.run, outcome.first_job) = self.start_run(id, run, fire);
                return;
            }
            (None, admission @ (Admission::Wait | Admission::Replace)) => {
                if admission == Admission::Replace {
                    outcome.skipped +=
                        self.drop_waiting(id, SlotReason::Overlap, "a later slot replaced it");
                    self.cancel_runs(id);
                }
                let waiting = self.record_run(
                    id,
                    Run {
                        reason: SlotReason::Waiting.into(),
                        ..run
                    },
                );
                outcome.run = waiting.number;
                self.state.schedules.get_mut(id).waiting = Some(waiting);
                return;
            }
        };
        outcome.run = self.skip_run(id, run, reason, &detail);
        (outcome.skipped, outcome.refused) = (outcome.skipped + 1, code);
    }

    /// Submits a run's jobs. Returns its number and its first job.
    fn start_run(&mut self, id: u64, run: Run, fire: &FireSchedule) -> (u32, u64) {
        let schedule = self.state.schedule_by_id(id).expect("it was looked up");
        let mut active: Vec<Run> = self
            .state
            .unfinished_runs(schedule)
            .into_iter()
            .cloned()
            .collect();
        let owner = self.state.indexes.owner(&schedule.owner);
        let first_job = self.state.jobs.len() + 1;
        for job in &fire.jobs {
            self.accept(owner.clone(), first_job, job);
        }
        let run = self.record_run(
            id,
            Run {
                first_job,
                jobs: fire.jobs.len() as u32,
                ..run
            },
        );
        let number = run.number;
        active.push(run);
        self.state.schedules.get_mut(id).active = active;
        (number, first_job)
    }

    /// Cancels the unfinished runs, except those of a backfill.
    pub(super) fn cancel_runs(&mut self, id: u64) {
        let schedule = self.state.schedule_by_id(id).expect("it was looked up");
        let reason = format!("a later run of schedule `{}` replaced it", schedule.name);
        let replaced = schedule
            .active
            .iter()
            .filter(|run| run.trigger() != RunTrigger::Backfill);
        for job_id in replaced.flat_map(jobs_of).collect::<Vec<_>>() {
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
    fn skip_run(&mut self, id: u64, run: Run, reason: SlotReason, detail: &str) -> u32 {
        let detail = cut(detail, limits::REFUSAL_BYTES).to_owned();
        let number = self
            .record_run(
                id,
                Run {
                    reason: reason.into(),
                    detail,
                    ..run
                },
            )
            .number;
        self.state.post_skipped_slot(id, number);
        number
    }

    /// Stores a run in place of its earlier record, or else as the newest. A run without a number gets the next one.
    fn record_run(&mut self, id: u64, mut run: Run) -> Run {
        let schedule = self.state.schedules.get_mut(id);
        if let Some(earlier) = schedule
            .runs
            .iter_mut()
            .find(|earlier| earlier.number == run.number)
        {
            earlier.clone_from(&run);
            return run;
        }
        schedule.last_run = schedule.last_run.checked_add(1).unwrap_or(1);
        run.number = schedule.last_run;
        if schedule.runs.len() >= limits::SCHEDULE_RUNS {
            schedule.runs.remove(0);
        }
        schedule.runs.push(run.clone());
        run
    }
}
