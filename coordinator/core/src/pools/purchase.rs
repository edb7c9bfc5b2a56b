//! Asks the planner for the cheapest machines, and holds them back while jobs are still arriving.

use std::collections::{BTreeMap, BTreeSet};

use scheduler::{Purchase, Supply};

use super::{status::PoolEvaluation, wake::Wake};
use crate::core::context::Context;

/// While machines boot, further ones wait for a pause of this length between submits, so that a loop of small submits gets
/// large machines too.
const SUBMIT_PAUSE_MS: u64 = 1_000;
/// The longest wait for such a pause.
const GATHER_MS: u64 = 10_000;
/// The interval at which a simulation reconsiders tasks that got no machine.
const REVIEW_MS: u64 = 30_000;

/// The machines to start now. `held` is each pool's room for multi-node jobs.
pub(super) fn purchase(
    context: &Context,
    heard: &BTreeSet<u64>,
    looks: &[PoolEvaluation],
    supplies: &[Supply],
    held: &BTreeMap<String, u32>,
    wake: &mut Wake,
) -> Purchase {
    if context.state().backlog().queued_tasks == 0 {
        return Purchase::default();
    }
    let mut purchase = context
        .state()
        .purchase(heard, supplies, held, context.log_ms());
    let Some((shortest_ms, longest_ms)) = purchase.waited_ms else {
        return purchase;
    };
    wake.at(context.now_ms() + REVIEW_MS);
    let is_booting = || {
        looks
            .iter()
            .flat_map(PoolEvaluation::kept)
            .any(|machine| !machine.joined)
    };
    if shortest_ms < SUBMIT_PAUSE_MS && longest_ms < GATHER_MS && is_booting() {
        wake.at(context.now_ms() + SUBMIT_PAUSE_MS);
        purchase
            .deferred
            .extend(purchase.machines.drain(..).map(|(supply, _)| supply));
    }
    purchase
}
