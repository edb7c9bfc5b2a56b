//! The choice of the cheapest machines for the waiting tasks, among pools of several sizes.
//!
//! One plan finds the tasks that lack only a machine (module `waiting`). These are packed onto new machines (module
//! `basket`), each of which gets its tasks first when it joins (module `purpose`). A machine that is later left with
//! much smaller work is drained (module `oversized`).

mod basket;
mod oversized;
mod purpose;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};

use proto::internal::MachinePurpose;

use self::{basket::Basket, waiting::Waiting};
use super::{Cursor, Planner, lanes::Head};
use crate::{
    State,
    resources::pools::{Clearing, PoolCapacity, Size},
};

/// The turns of jobs after which a walk through the queues ends.
const WALK_STEPS: usize = 8_192;

/// A group that the leader may start machines in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Supply {
    /// The pool's name.
    pub pool: String,
    /// The group's name.
    pub group: String,
    /// The most machines to request now, whatever the pool's limits; 0 during a back-off.
    pub most: u32,
    /// A start has failed within [`Clearing::DISTRUST_MS`].
    pub has_failed: bool,
}

/// The machines to start.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Purchase {
    /// The machines in the order of their choice, each with the position of its supply.
    pub machines: Vec<(usize, MachinePurpose)>,
    /// The supply of each further machine that could start tasks which are left in the backlog.
    pub deferred: Vec<usize>,
    /// The drains that make room under shared limits.
    pub clearings: Vec<Clearing>,
    /// The shortest and the longest wait of the jobs that lack machines.
    pub waited_ms: Option<(u64, u64)>,
}

impl State {
    /// The machines for the tasks that neither the workers that are `heard` nor the booting machines have room for.
    /// `held` is each pool's room for multi-node jobs. The cost is bounded, however many tasks are queued.
    pub fn purchase(
        &self,
        heard: &BTreeSet<u64>,
        supplies: &[Supply],
        held: &BTreeMap<String, u32>,
        now_ms: u64,
    ) -> Purchase {
        let sizes = self.sizes();
        let booting = self.booting();
        let most = sizes
            .iter()
            .map(|size| supply_of(supplies, size).map_or(0, |at| supplies[at].most))
            .collect();
        let empty = Basket::new(&sizes, most, PoolCapacity::new(self, held));
        let planner = Planner::filled(self, heard, &booting, std::iter::empty());
        let Waiting {
            kinds,
            due,
            backlog,
            waited_ms,
        } = Waiting::find(planner, &sizes, &empty.capacities(), now_ms);

        // Large tasks first give the best packing, but scarce room must go to the tasks in their turn.
        let mut basket = empty.clone();
        let mut clearings = Vec::new();
        if !basket.add_largest_first(&kinds, due.clone()) {
            basket = empty;
            let trusted: Vec<bool> = sizes
                .iter()
                .map(|size| supply_of(supplies, size).is_some_and(|at| !supplies[at].has_failed))
                .collect();
            clearings = basket.add_in_turn(self, &kinds, due, &trusted, now_ms);
        }
        let machines = std::mem::take(&mut basket.machines);
        basket.add_largest_first(&kinds, backlog);
        let supplied = |(size, purpose): (usize, MachinePurpose)| {
            Some((supply_of(supplies, &sizes[size])?, purpose))
        };
        Purchase {
            machines: machines.into_iter().filter_map(supplied).collect(),
            deferred: basket
                .machines
                .into_iter()
                .filter_map(supplied)
                .map(|(supply, _)| supply)
                .collect(),
            clearings,
            waited_ms,
        }
    }
}

fn supply_of(supplies: &[Supply], size: &Size) -> Option<usize> {
    supplies
        .iter()
        .position(|supply| supply.pool == size.name && *supply.group == *size.group.name)
}

impl<'s> Planner<'s> {
    /// Offers the queued tasks to `take` in their turn, except those of multi-node jobs. `take` must count the tasks that
    /// it takes in the plan, and return their number. If that is less than it was offered, the bucket is left.
    fn walk(&mut self, mut take: impl FnMut(&mut Self, &Head<'s>, u64) -> u64) {
        let mut lanes = self.lanes(&Cursor::default());
        for _ in 0..WALK_STEPS {
            let Some((mut lane, quota)) = lanes.first(self) else {
                return;
            };
            let Some(head) = lane.pop() else { continue };
            let offered = u64::from(self.pending(&head)).min(quota);
            if head.bucket.requirements.nodes == 0
                && (offered == 0 || take(self, &head, offered) == offered)
            {
                if self.pending(&head) > 0 {
                    lane.push(head)
                } else {
                    lane.push_next(self.state, &head)
                }
            }
            lanes.put_back(lane, self);
        }
    }
}
