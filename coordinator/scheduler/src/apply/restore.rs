//! A grid that begins with the state of one that is lost: from a backup, or from one of its disks.
//!
//! The old grid may have continued past the last known entry, and its tasks may still run. So all of its sessions end,
//! and no id that it may have assigned is assigned again.

use std::sync::Arc;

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
            sessions: self.session_workers.len() as u64,
        }
    }

    /// Turns a lost grid's state into the first state of a new grid, which assigns no id up to `given`. `wall_ms` is in
    /// milliseconds since the Unix epoch. This change bypasses the log, so it must not be made to a state that is being
    /// replicated.
    pub fn reset_for_new_grid(&mut self, wall_ms: i64, given: HighestIds) -> Interrupted {
        let silent_s = wall_ms.saturating_sub(self.wall_ms).max(0) as u64 / 1_000;
        self.wall_ms = self.wall_ms.max(wall_ms);
        let leased = self
            .sessions
            .values()
            .flat_map(|session| session.holds.leases.iter());
        let may_repeat = |job: &u64| {
            self.jobs
                .get(*job)
                .is_some_and(|job| !job.settings.at_most_once)
        };
        let again = leased.filter(|(job, _)| may_repeat(job)).count() as u64;
        let once = |state: &Self| -> u64 {
            let jobs = state
                .jobs
                .iter()
                .filter(|(_, job)| job.settings.at_most_once);
            jobs.map(|(_, job)| u64::from(job.counts.failed)).sum()
        };
        let failed = once(self);
        let mut transition = Transition::new(self);
        if transition.state.has(Feature::Budgets) {
            transition.meter();
            transition.settle();
        }
        let sessions: Vec<u64> = transition.state.sessions.keys().copied().collect();
        for session in sessions {
            transition.end_session(
                session,
                SessionEnd::Expired("the grid was lost, and began anew".to_owned()),
            );
            transition.settle();
        }
        let unended = transition
            .state
            .jobs
            .iter()
            .filter(|(_, job)| job.settings.at_most_once && !job.ended());
        for id in unended.map(|(id, _)| id).collect::<Vec<_>>() {
            // A task that is queued here may have run after the last known entry.
            let reason = "the grid was lost: it may have started, and must not start twice";
            transition.fail_rest(id, Cause::WorkerLost, reason.to_owned());
            transition.settle();
        }
        transition.pause_all_schedules();
        drop(transition.finish());
        let last = self.given();
        let unused = JOBS
            + silent_s
                .saturating_mul(SKIPPED_JOB_IDS_PER_SECOND)
                .min(MAX_JOBS);
        // A round first id makes the new grid's jobs easy to recognize.
        let first =
            (last.jobs.max(given.jobs.min(last.jobs + MAX_JOBS)) + unused).next_multiple_of(JOBS);
        self.jobs.skip(first - last.jobs);
        let sessions = given
            .sessions
            .min(last.sessions + MAX_SESSIONS)
            .saturating_sub(last.sessions)
            + SESSIONS;
        self.next_machine = self.next_machine.saturating_add(MACHINES);
        let nobody: Arc<str> = "".into();
        self.session_workers
            .extend(std::iter::repeat_n(nobody, sessions as usize));
        Interrupted {
            again,
            at_most_once: once(self) - failed,
        }
    }
}
