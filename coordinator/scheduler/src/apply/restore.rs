//! A grid that begins with the state of one that is lost: from a backup, or from one of its disks.
//!
//! The old grid may have continued past the last known entry, and its tasks may still run. So all of its sessions end,
//! and no id that it may have assigned is assigned again.

use proto::v1::Cause;

use super::Transition;
use crate::{Feature, State, state::outcome::SessionEnd};

/// The minimum number of job ids to skip.
const JOBS: u64 = 10_000_000;
/// Additional job ids to skip for each second since the last entry.
const SKIPPED_JOB_IDS_PER_SECOND: u64 = 1_000;
/// The cap on job ids skipped for elapsed time, and on those skipped to reach [`HighestIds::jobs`].
const MAX_JOBS: u64 = 1_000_000_000;
/// Session ids to skip.
const SESSIONS: u64 = 65_536;
/// The cap on session ids skipped to reach [`HighestIds::sessions`].
const MAX_SESSIONS: u64 = 16 * SESSIONS;

/// Machine numbers to skip.
const MACHINES: u64 = 1_000_000;

/// The tasks that were in progress when the old grid was lost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Interrupted {
    /// Tasks that workers had, and that run again.
    pub again: u64,
    /// Tasks that must not start twice, and may have started: they have failed.
    pub at_most_once: u64,
}

/// The highest ids that were assigned.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HighestIds {
    /// The highest job id.
    pub jobs: u64,
    /// The highest session id.
    pub sessions: u64,
}

impl State {
    /// The highest ids that this state has assigned or skipped.
    pub fn given(&self) -> HighestIds {
        HighestIds {
            jobs: self.jobs.len(),
            sessions: self.sessions.last_id(),
        }
    }

    /// Turns a lost grid's state into the first state of a new grid, which assigns no id up to `given`. `wall_ms` is in
    /// milliseconds since the Unix epoch. This change bypasses the log, so it must not be made to a state that is being
    /// replicated.
    pub fn reset_for_new_grid(&mut self, wall_ms: i64, given: HighestIds) -> Interrupted {
        let silent_s = wall_ms.saturating_sub(self.wall_ms).max(0) as u64 / 1_000;
        self.wall_ms = self.wall_ms.max(wall_ms);

        let again = self.count_repeatable_leases();
        let failed_before = self.count_failed_at_most_once();
        Transition::new(self).end_lost_grid();
        let at_most_once = self.count_failed_at_most_once() - failed_before;

        self.skip_job_ids(given.jobs, silent_s);
        self.skip_session_ids(given.sessions);
        self.next_machine = self.next_machine.saturating_add(MACHINES);
        if self.has(Feature::EveryEnd) {
            self.note_restored_usage();
        }

        Interrupted {
            again,
            at_most_once,
        }
    }

    /// Records how much of each job's usage this state knows. Accounting keeps what the lost grid has recorded beyond that.
    fn note_restored_usage(&mut self) {
        self.set_first_restored_session(self.given().sessions + 1);

        let with_cost = self.jobs.iter().filter(|(_, job)| job.cost_nanos() > 0);
        let ids: Vec<u64> = with_cost.map(|(id, _)| id).collect();
        for id in ids {
            if let Some(job) = self.jobs.get_mut(id) {
                let extra = job.extra_mut();
                extra.restored_cost_nanos = extra.cost_nanos;
            }
        }
        self.count_footprints();
    }

    /// The number of leased tasks that may run again.
    fn count_repeatable_leases(&self) -> u64 {
        let sessions = self.sessions.values();
        let leases = sessions.flat_map(|session| session.holds.leases().iter());

        leases
            .filter_map(|(id, _)| self.jobs.get(*id))
            .filter(|job| !job.settings.at_most_once)
            .count() as u64
    }

    /// The number of failed tasks among those that must not start twice.
    fn count_failed_at_most_once(&self) -> u64 {
        self.jobs
            .iter()
            .filter(|(_, job)| job.settings.at_most_once)
            .map(|(_, job)| u64::from(job.counts.failed))
            .sum()
    }

    /// Skips the job ids that the lost grid is known to have assigned, and those that it may have assigned in the
    /// `silent_s` seconds since the last entry.
    fn skip_job_ids(&mut self, highest_assigned: u64, silent_s: u64) {
        let last = self.given().jobs;
        let known = highest_assigned.saturating_sub(last).min(MAX_JOBS);
        let for_silence = silent_s
            .saturating_mul(SKIPPED_JOB_IDS_PER_SECOND)
            .min(MAX_JOBS);

        // A round first id makes the new grid's jobs easy to recognize.
        let last_skipped = (last + known + for_silence + JOBS).next_multiple_of(JOBS);
        self.jobs.skip(last_skipped - last);
    }

    /// Skips the session ids that the lost grid is known to have assigned, and [`SESSIONS`] more.
    fn skip_session_ids(&mut self, highest_assigned: u64) {
        let last = self.given().sessions;
        let known = highest_assigned.saturating_sub(last).min(MAX_SESSIONS);

        self.sessions.skip_ids(known + SESSIONS);
    }
}

impl Transition<'_> {
    /// Ends all sessions, fails the jobs that must not start twice, and pauses all schedules. The events are dropped.
    fn end_lost_grid(mut self) {
        if self.state.has(Feature::Budgets) {
            self.meter();
            self.settle();
        }

        let sessions: Vec<u64> = self.state.sessions.iter().map(|(id, _)| *id).collect();
        for session in sessions {
            let end = SessionEnd::Expired("the grid was lost, and began anew".to_owned());
            self.end_session(session, end);
            self.settle();
        }

        // A task that is queued here may have run after the last known entry.
        let at_most_once: Vec<u64> = self
            .state
            .jobs
            .iter()
            .filter(|(_, job)| job.settings.at_most_once && !job.ended())
            .map(|(id, _)| id)
            .collect();
        for id in at_most_once {
            let reason = "the grid was lost: it may have started, and must not start twice";
            self.fail_rest(id, Cause::WorkerLost, reason.to_owned());
            self.settle();
        }

        self.pause_all_schedules();
        drop(self.finish());
    }
}
