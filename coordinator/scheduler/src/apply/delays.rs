//! Delayed starts. A job's start time counts as one more dependency, which is met when the leader says so: the rules
//! read no clock.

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
        let detail = format!(
            "it doesn't start before {}",
            timestamp(self.not_before_ms()?)
        );
        Some(Reason {
            reason: WaitReason::NotBefore.into(),
            detail,
            ..Reason::default()
        })
    }
}

impl State {
    /// Whether `EndDelays` would release a job or reset a budget at this time, in milliseconds since the Unix epoch.
    pub fn is_due_by_clock(&self, wall_ms: i64) -> bool {
        self.delays
            .get_min()
            .is_some_and(|(time_ms, _)| *time_ms <= wall_ms)
            || self.outdated_budgets(wall_ms).next().is_some()
    }
}

impl Transition<'_> {
    pub fn end_delays(&mut self, end: &EndDelays) -> Outcome {
        let due = self
            .state
            .delays
            .iter()
            .take_while(|(time_ms, _)| *time_ms <= end.until_ms);
        // Further jobs stay due, and the leader proposes the next command at once.
        let due: Vec<(i64, u64)> = due.take(limits::DUE_IN_A_TICK as usize).copied().collect();
        for &(time_ms, id) in &due {
            self.state.delays.remove(&(time_ms, id));
            self.state
                .jobs
                .get_mut(id)
                .expect("a delay is of a job")
                .extra_mut()
                .not_before_ms = None;
            self.touch(id);
            self.weigh_dependencies(id);
        }
        Outcome::Count(due.len() as u32 + self.reset_budgets(end.until_ms))
    }
}
