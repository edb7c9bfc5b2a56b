//! Fetches the prices of pools with `auto_prices` from the fleet. They enter the log only when they have changed, and a
//! failure leaves the last ones in place.

use std::collections::BTreeMap;

use proto::internal::{NotePrices, command::Command};

use super::{
    fleet::{FLEET_CALL_MS, FleetDone, FleetHint, FleetTask},
    status::{PoolEvaluation, tell},
};
use crate::{core::context::Context, raft::proposals::Waiter};

/// The interval between fetches. Spot prices change a few times a day.
const REFRESH_MS: u64 = 3_600_000;
/// The first and the last delay after a failure. A new role's permissions take a few seconds to apply.
const RETRY_MS: (u64, u64) = (10_000, 600_000);
/// The fetches under way at one time; the Price List API allows few calls per second.
const CONCURRENT_FETCHES: usize = 3;

/// The leader's fetches, by pool and group.
#[derive(Debug, Default)]
pub(super) struct Prices(BTreeMap<(String, String), Fetch>);

#[derive(Debug, Default)]
struct Fetch {
    /// The local time of the next call.
    due_ms: u64,
    is_asked: bool,
    /// The reason for the last call's failure, and the delay that followed it.
    failure: Option<(String, u64)>,
    /// The fetched prices, proposed for as long as the state differs from them.
    latest: Option<NotePrices>,
    /// The group's instance type at the last call.
    instance_type: String,
}

impl Prices {
    pub fn tick(&mut self, context: &mut Context, looks: &[PoolEvaluation]) {
        let mut before = std::mem::take(&mut self.0);
        let now_ms = context.now_ms();
        let mut asked = before
            .values()
            .filter(|fetch| fetch.is_asked && now_ms < fetch.due_ms)
            .count();
        let looks = looks.iter().filter(|look| look.terms.auto_prices);
        for (look, group) in
            looks.flat_map(|look| look.terms.groups.iter().map(move |group| (look, group)))
        {
            let key = (look.name.clone(), group.name.clone());
            let mut fetch = before.remove(&key).unwrap_or_default();
            if let Some(note) = fetch
                .latest
                .as_ref()
                .filter(|note| context.state().are_prices_new(note))
            {
                context.propose_urgent(Command::NotePrices(note.clone()), Waiter::Nobody);
            }
            if asked < CONCURRENT_FETCHES
                && (now_ms >= fetch.due_ms || fetch.misses(&group.instance_type))
            {
                asked += 1;
                (fetch.is_asked, fetch.due_ms) = (true, now_ms + 2 * FLEET_CALL_MS);
                fetch.instance_type.clone_from(&group.instance_type);
                tell(context, look, FleetTask::Prices, &group.name);
            }
            self.0.insert(key, fetch);
        }
    }

    /// Takes the fleet's answer.
    pub fn done(&mut self, context: &Context, done: FleetDone) {
        let Some(fetch) = self
            .0
            .get_mut(&(done.order.pool.clone(), done.order.group.clone()))
        else {
            return;
        };
        let last_delay_ms = fetch.failure.take().map_or(0, |(_, delay_ms)| delay_ms);
        match read(context, done) {
            Ok(note) => fetch.latest = Some(note),
            Err(why) => {
                fetch.failure = Some((why, (2 * last_delay_ms).clamp(RETRY_MS.0, RETRY_MS.1)))
            }
        }
        fetch.is_asked = false;
        fetch.due_ms = context.now_ms()
            + fetch
                .failure
                .as_ref()
                .map_or(REFRESH_MS, |(_, delay_ms)| *delay_ms);
    }

    /// The reason why the last fetch for one of a pool's groups has failed.
    pub fn error(&self, pool: &str) -> Option<&str> {
        let mut own = self.0.iter().filter(|((name, _), _)| name == pool);
        own.find_map(|(_, fetch)| fetch.failure.as_ref())
            .map(|(why, _)| &**why)
    }
}

impl Fetch {
    /// Whether the group has got an instance type that the last answer didn't have.
    fn misses(&self, instance_type: &str) -> bool {
        let lacks = |note: &NotePrices| {
            note.prices
                .iter()
                .all(|price| price.instance_type != instance_type)
        };
        !self.is_asked
            && self.instance_type != instance_type
            && self.latest.as_ref().is_some_and(lacks)
    }
}

fn read(
    context: &Context,
    FleetDone {
        order,
        result,
        hint,
        ..
    }: FleetDone,
) -> Result<NotePrices, String> {
    result?;
    let Some(FleetHint::Prices {
        mut prices,
        currency,
    }) = hint
    else {
        return Err("`fleet_command` printed no line `price TYPE AMOUNT`".to_owned());
    };
    prices.sort_by(|one, other| one.instance_type.cmp(&other.instance_type));
    prices.dedup_by(|one, other| one.instance_type == other.instance_type);
    let note = NotePrices {
        pool: order.pool,
        group: order.group,
        prices,
        currency,
    };
    context
        .state()
        .admit(&Command::NotePrices(note.clone()))
        .map_err(|rejection| rejection.message)?;
    Ok(note)
}
