//! The end of a launch that a zone has delivered only in part.

use std::sync::Arc;

use proto::internal::{AbandonLaunch, RetireMachine};

use super::{Transition, cancel::cut};
use crate::{
    Outcome, limits,
    resources::pools::{Machine, Shortage, pool_of},
};

/// Failed launches that a pool remembers; the one whose back-off ends first gives way.
const SHORTAGES: usize = 128;

impl Transition<'_> {
    /// Retires the machines of a launch, and returns their number. One that has work by now stays as an ordinary machine.
    pub fn abandon_launch(&mut self, abandon: &AbandonLaunch) -> Outcome {
        let name = pool_of(&abandon.machine).unwrap_or_default();
        let Some(pool) = self.state.pools.get_mut(name) else {
            return Outcome::Count(0);
        };
        let Some(Machine {
            launch: Some(launch),
            group,
            retired: false,
            ..
        }) = pool.machines.get(&*abandon.machine).cloned()
        else {
            return Outcome::Count(0);
        };
        let reason = cut(&abandon.reason, limits::REASON_BYTES).to_owned();
        let rest_ms = abandon.rest_ms.min(limits::LONGEST_POOL_MS);
        pool.shortages
            .retain(|old| old.group != *group || old.zone != launch.zone);
        pool.shortages.sort_by_key(|old| old.until_ms);
        pool.shortages
            .drain(..pool.shortages.len().saturating_sub(SHORTAGES - 1));
        pool.shortages.push(Shortage {
            group: group.to_string(),
            zone: launch.zone.clone(),
            count: launch.count,
            until_ms: self.state.time_ms + rest_ms,
            rest_ms,
            reason: reason.clone(),
        });
        pool.shortages
            .sort_by(|one, other| (&one.group, &one.zone).cmp(&(&other.group, &other.zone)));
        let members = pool
            .machines
            .iter()
            .filter(|(_, one)| !one.retired && one.launch.as_ref() == Some(&launch));
        let members: Vec<Arc<str>> = members.map(|(name, _)| name.clone()).collect();
        let mut count = 0;
        for member in members {
            self.retire_machine(&RetireMachine {
                machine: member.to_string(),
                reason: reason.clone(),
            });
            let machine = self
                .state
                .pools
                .get_mut(name)
                .and_then(|pool| pool.machines.get_mut(&member));
            let machine = machine.expect("a retirement removes no machine");
            count += u32::from(machine.retired);
            machine.launch.take_if(|_| !machine.retired);
        }
        Outcome::Count(count)
    }
}
