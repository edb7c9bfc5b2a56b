//! Firings that wait out a passing refusal. The leader checks them against its own state, so waiting writes nothing to the log.

use std::collections::BTreeMap;

use proto::internal::{FireSchedule, state_schedules::Schedule};
use scheduler::State;

/// The shortest interval between two tries of a firing.
pub(super) const RETRY_MS: u64 = 1_000;
/// The cost that all tries together may have in a millisecond, which leaves most of each pass to other schedules.
const COST_PER_MS: usize = 4;

/// The postponed firings, by schedule.
#[derive(Debug, Default)]
pub(super) struct Postponed(BTreeMap<u64, Firing>);

#[derive(Debug)]
struct Firing {
    /// The command, with the refusal in place of its jobs.
    refused: FireSchedule,
    /// The local time of the next try.
    retry_ms: u64,
}

impl Postponed {
    pub(super) fn insert(&mut self, id: u64, refused: FireSchedule, cost: usize, now_ms: u64) {
        let retry_ms = now_ms + RETRY_MS.max((cost * self.0.len() / COST_PER_MS) as u64);
        self.0.insert(id, Firing { refused, retry_ms });
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.0.remove(&id);
    }

    /// The command that would record a schedule's postponed slot as refused.
    pub(super) fn get(&self, id: u64) -> Option<&FireSchedule> {
        self.0.get(&id).map(|firing| &firing.refused)
    }

    /// Forgets the firings of schedules that were changed, paused or deleted.
    pub(super) fn prune(&mut self, state: &State) {
        self.0.retain(|id, Firing { refused, .. }| {
            state.schedule_by_id(*id).is_some_and(|schedule| {
                let is_open = if refused.waited {
                    state.startable_slot(schedule).is_some()
                } else {
                    schedule.paused.is_none()
                };
                is_open && schedule.version == refused.version
            })
        });
    }

    /// The firing to try now, given the one that is `due`. A postponed slot whose time is over is recorded as refused.
    pub(super) fn next(&self, id: u64, due: FireSchedule, now_ms: u64) -> Option<FireSchedule> {
        let Some(Firing { refused, retry_ms }) = self.0.get(&id) else {
            return Some(due);
        };
        if !refused.waited && due.missed_ms >= refused.slot.as_ref().map(|slot| slot.time_ms) {
            return Some(refused.clone());
        }
        (due.slot != refused.slot || *retry_ms <= now_ms).then_some(due)
    }

    /// A sentence about a schedule's postponed slot.
    pub(super) fn warning(&self, schedule: &Schedule) -> Option<String> {
        let FireSchedule { slot, refusal, .. } = self.get(schedule.id)?;
        Some(format!(
            "slot {} waits until its jobs are accepted: {}",
            slot.as_ref()?.text,
            refusal.as_ref()?.message
        ))
    }
}
