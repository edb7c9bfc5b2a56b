//! Delayed starts. A job's start time counts as one more dependency, which is met when the leader says so: the rules
//! read no clock.
//!
//! The start time is never compared with an entry's timestamp, even at the submit, because one wrong clock can decide
//! that timestamp.

use proto::{
    internal::EndDelays,
    v1::{Reason, WaitReason},
};

use super::Transition;
use crate::{Outcome, State, job::Job, limits, view::timestamp};

impl Job {
    /// The wall-clock time that the job still waits for.
    pub(crate) fn not_before_ms(&self) -> Option<i64> {
        self.extra.as_deref().and_then(|extra| extra.not_before_ms)
    }

    /// The explanation of a start time that has not come.
    pub(crate) fn reason_of_delay(&self) -> Option<Reason> {
        let start_time = timestamp(self.not_before_ms()?);

        Some(Reason {
            reason: WaitReason::NotBefore.into(),
            detail: format!("it doesn't start before {start_time}"),
            ..Reason::default()
        })
    }
}

impl State {
    /// Whether `EndDelays` would release a job or reset a budget at this time, in milliseconds since the Unix epoch.
    pub fn is_due_by_clock(&self, wall_ms: i64) -> bool {
        let earliest = self.delays.get_min();
        let has_due_job = earliest.is_some_and(|(not_before_ms, _)| *not_before_ms <= wall_ms);

        has_due_job || self.budgets.outdated(wall_ms).next().is_some()
    }
}

impl Transition<'_> {
    /// Ends the wait of the jobs whose start time has come, and resets the budgets whose period is over.
    pub fn end_delays(&mut self, end: &EndDelays) -> Outcome {
        // Jobs beyond the bound stay due, and the leader proposes the next command at once.
        let due: Vec<(i64, u64)> = self
            .state
            .delays
            .iter()
            .take_while(|(not_before_ms, _)| *not_before_ms <= end.until_ms)
            .take(limits::DUE_IN_A_TICK as usize)
            .copied()
            .collect();

        for &(not_before_ms, id) in &due {
            self.state.delays.remove(&(not_before_ms, id));
            let job = self.state.jobs.get_mut(id).expect("a delay is of a job");
            job.extra_mut().not_before_ms = None;

            self.touch(id);
            self.weigh_dependencies(id);
        }

        let reset_budgets = self.reset_budgets(end.until_ms);
        Outcome::Count(due.len() as u32 + reset_budgets)
    }
}
