//! Metrics mode: the leader publishes what a pool needs, and a scaling policy of AWS starts the machines.
//!
//! New instances are found in the group's list. They are retired and stopped by the grid, as in any other pool.

use super::{Look, Pools, fleet::tell};
use crate::{
    core::desk::Desk,
    fleet::{FleetTask, PoolMetrics},
};

/// CloudWatch's shortest period for an alarm.
const PERIOD_MS: u64 = 10_000;

impl Pools {
    /// Notes how many machines the next metrics ask for.
    pub(super) fn ask_policy(&mut self, desk: &Desk, look: &Look, more: u32) {
        let before = std::mem::replace(&mut self.by_name.entry(look.name.clone()).or_default().lacking, more);
        if more > before {
            let why = format!("the group's scaling policy is asked for {more} more");
            self.decide(desk, &look.name, (look.count(), look.count() + more), why);
        }
    }

    /// Publishes at a leader's first look and at the start of each period of the wall clock. An election that is shorter than
    /// a period therefore leaves none without a value.
    pub(super) fn publish(&mut self, desk: &mut Desk, look: &Look) {
        let known = self.by_name.entry(look.name.clone()).or_default();
        let Some(group) = look.terms.groups.first().filter(|_| desk.now_ms() >= known.publish_ms) else { return };
        known.publish_ms = desk.now_ms() + PERIOD_MS - desk.wall_ms().unsigned_abs() % PERIOD_MS;
        let present = look.count();
        let needed = if known.lacking > 0 { present + known.lacking } else { look.taken() };
        let needed = needed.clamp(look.terms.min, look.terms.max);
        let (queued, _) = desk.state().work_for_a_machine(&look.name, &group.name, desk.log_ms());
        tell(desk, look, FleetTask::Publish(PoolMetrics { needed, present, queued }), &group.name, None);
    }
}
