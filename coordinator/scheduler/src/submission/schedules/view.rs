//! Schedules as the API shows them, without what only the leader knows: their next times and warnings.

use proto::{
    internal::state_schedules::{Run, Schedule},
    v1::{self, JobState},
};

use super::jobs_of;
use crate::{
    State,
    view::{duration, timestamp},
};

/// A run has the first of these states that one of its jobs has. Flows skip jobs by design, so that comes last.
const RUN_STATES: [JobState; 7] = [
    JobState::Running,
    JobState::Queued,
    JobState::Waiting,
    JobState::Failed,
    JobState::Cancelled,
    JobState::Succeeded,
    JobState::Skipped,
];

impl State {
    /// An owner's schedule of this name, with all runs that are kept.
    pub fn schedule(&self, owner: &str, name: &str) -> Option<v1::Schedule> {
        self.find_schedule(owner, name)
            .ok()
            .map(|schedule| self.schedule_view(schedule, |_| true))
    }

    /// A schedule with those runs whose numbers `shows` accepts.
    pub fn schedule_view(&self, schedule: &Schedule, shows: impl Fn(u32) -> bool) -> v1::Schedule {
        let definition = schedule.definition.clone().unwrap_or_default();
        v1::Schedule {
            name: schedule.name.clone(),
            owner: schedule.owner.clone(),
            cron: definition.cron,
            tz: definition.tz,
            overlap: definition.overlap,
            catch_up: Some(duration(definition.catch_up_ms)),
            paused: schedule.paused.is_some(),
            pause_reason: schedule.paused.clone().unwrap_or_default(),
            runs: schedule
                .runs
                .iter()
                .rev()
                .filter(|run| shows(run.number))
                .map(|run| self.run_view(run))
                .collect(),
            create_time: Some(timestamp(schedule.created_ms)),
            update_time: Some(timestamp(schedule.updated_ms)),
            backfill_slots: schedule.backfill.len() as u32,
            queues: definition.queues,
            ..v1::Schedule::default()
        }
    }

    fn run_view(&self, run: &Run) -> v1::ScheduleRun {
        let state_of = |id: u64| match self.jobs.get(id) {
            Some(job) => Some(job.state()),
            None => self.jobs.remains(id).map(|gone| gone.state),
        };
        let states: Vec<JobState> = jobs_of(run).filter_map(state_of).collect();
        v1::ScheduleRun {
            slot: run.slot.as_ref().map(|slot| timestamp(slot.time_ms)),
            trigger: run.trigger,
            job_id: run.first_job,
            job_count: run.jobs,
            state: RUN_STATES
                .into_iter()
                .find(|state| states.contains(state))
                .unwrap_or_default()
                .into(),
            reason: run.reason,
            detail: run.detail.clone(),
            missed_after: run.missed_after_ms.map(timestamp),
        }
    }
}
