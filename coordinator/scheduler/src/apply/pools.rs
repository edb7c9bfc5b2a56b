//! Pools and their settings.

mod machines;
mod prices;
mod shared_limits;

use std::sync::Arc;

use proto::{
    ErrorReason,
    internal::{SetPool, command::Command},
    v1::Capacity,
};

use super::{Transition, queues::admit_name, submit::admit_labels};
use crate::{
    Code, Feature, Outcome, Rejection, State, limits,
    resources::{
        pools::{MACHINE_LABEL, Pool},
        requirements::{POOL, QUEUE_LABEL},
        session::WorkerDescriptor,
        shape::Shape,
    },
};

/// Whether a command sets what the first rules with pools don't know.
pub(super) fn has_newer_fields(set: &SetPool) -> bool {
    set.backlog_ms.is_some() || set.metrics.is_some() || !set.labels.is_empty()
}

/// Whether a command has a field that came with [`Feature::MachineChoice`].
pub(super) fn needs_machine_choice(command: &Command) -> bool {
    match command {
        Command::SetPool(set) => {
            set.auto_prices.is_some()
                || set.shared_limit.is_some()
                || !set.removed_prices.is_empty()
        }
        Command::DeclarePool(declare) => declare
            .declaration
            .as_ref()
            .is_some_and(|new| new.auto_prices || new.shared_limit.is_some()),
        Command::StartMachines(start) => !start.purposes.is_empty(),
        _ => false,
    }
}

/// Whether a text can name a group or an instance type.
fn is_name(name: &str) -> bool {
    (1..=limits::GROUP_NAME_BYTES).contains(&name.len()) && !name.contains(char::is_control)
}

impl State {
    pub(crate) fn admit_pool(&self, set: &SetPool) -> Result<(), Rejection> {
        set.shared_limit
            .iter()
            .try_for_each(|limit| self.admit_shared_limit(limit))?;
        let name = &*set.name;
        let known = self.pools.get(&*set.name);
        let Some(known) = known else {
            if !set.create {
                let message = format!(
                    "there is no pool `{}`",
                    name.chars().take(40).collect::<String>()
                );
                return Err(Rejection::new(
                    Code::NotFound,
                    ErrorReason::PoolNotFound,
                    "name",
                    message,
                )
                .hint("list them with `millgrid pool ls`"));
            }
            admit_name(name)?;
            if name.len() > limits::POOL_NAME_BYTES {
                return Err(Rejection::invalid(
                    "name",
                    format!("it has more than {} letters", limits::POOL_NAME_BYTES),
                ));
            }
            if self.pools.len() >= limits::POOLS {
                let message = format!("there are {} pools, which is the limit", self.pools.len());
                return Err(
                    Rejection::exhausted(ErrorReason::TooManyPools, "name", message)
                        .hint("delete one that isn't used"),
                );
            }
            if set.max.is_none() {
                return Err(
                    Rejection::invalid("max", "a new pool needs a maximum").hint("e.g. `--max 10`")
                );
            }
            if set.machine.is_none() && set.groups.is_empty() {
                return Err(Rejection::invalid(
                    "machine",
                    "a new pool needs the size of its machines, or their group",
                )
                .hint("e.g. `--cpus 8 --mem 32G`, or `--group NAME` with an Auto Scaling group"));
            }
            self.admit_groups(set)?;
            return admit_terms(set, &Pool::new());
        };
        if set.create && !known.accepts_create {
            let message = format!("there is a pool `{name}` already");
            return Err(Rejection::new(
                Code::AlreadyExists,
                ErrorReason::PoolExists,
                "name",
                message,
            )
            .hint(format!("change it with `millgrid pool set {name}`")));
        }
        if set.removed && !known.machines.is_empty() {
            let message = format!("pool `{name}` has {} machines", known.machines.len());
            return Err(
                Rejection::conflict(ErrorReason::PoolNotEmpty, message).hint(format!(
                    "`millgrid pool set {name} --min 0 --max 0` stops them when they are idle"
                )),
            );
        }
        if set.removed && !known.stopped.is_empty() && self.deleted_pools.len() >= limits::POOLS {
            let message = format!(
                "the machines of {} deleted pools are still being stopped",
                limits::POOLS
            );
            return Err(
                Rejection::exhausted(ErrorReason::TooManyPools, "name", message)
                    .hint("try again in three minutes"),
            );
        }
        self.admit_groups(set)?;
        admit_terms(set, known)
    }

    /// Expects the label `results` of each group's next worker, so that a job that needs it can start a machine in a pool
    /// that was empty during the upgrade. If that worker lacks the label, the group learns so when it joins.
    pub(crate) fn expect_upgraded_workers(&mut self) {
        for name in self.pools.keys().cloned().collect::<Vec<_>>() {
            let groups = self
                .pools
                .get_mut(&name)
                .expect("it was listed")
                .groups
                .iter_mut();
            for group in groups.filter(|group| !group.labels.is_empty()) {
                Arc::make_mut(&mut group.labels)
                    .insert(proto::results::LABEL.to_owned(), "on".to_owned());
            }
        }
    }

    /// Adds the pool's labels to a joining worker. They override the worker's own, because the decision to start the
    /// machine relied on them.
    pub(super) fn with_pool_labels(&self, mut descriptor: WorkerDescriptor) -> WorkerDescriptor {
        if let Some(pool) = self.pools.get(&*descriptor.pool) {
            descriptor.labels.extend((*pool.labels).clone());
        }
        descriptor
    }

    fn admit_groups(&self, set: &SetPool) -> Result<(), Rejection> {
        let groups = &set.groups;
        let prices = &set.prices;
        if groups.len() > limits::GROUPS
            || prices.len().max(set.removed_prices.len()) > limits::PRICES
        {
            let message = format!(
                "a pool has at most {} groups, and {} prices",
                limits::GROUPS,
                limits::PRICES
            );
            return Err(Rejection::invalid("groups", message));
        }
        let known = self.pools.get(&*set.name).map(|pool| &pool.prices);
        let is_known = |name: &str| {
            self.has(Feature::PriceChanges) && known.is_some_and(|known| known.contains_key(name))
        };
        let added = prices
            .iter()
            .filter(|price| !is_known(&price.instance_type))
            .count();
        if known.map_or(0, imbl::OrdMap::len) + added > limits::PRICES {
            return Err(Rejection::invalid(
                "prices",
                format!("a pool has at most {} of them", limits::PRICES),
            ));
        }
        if !groups
            .iter()
            .chain(&set.removed_prices)
            .all(|name| is_name(name))
            || !prices.iter().all(|price| is_name(&price.instance_type))
        {
            let message = format!(
                "names of groups and types have 1 to {} letters",
                limits::GROUP_NAME_BYTES
            );
            return Err(Rejection::invalid("groups", message));
        }
        let twice = |(place, name): (usize, &String)| groups[..place].contains(name);
        if let Some((_, name)) = groups
            .iter()
            .enumerate()
            .find(|(place, name)| twice((*place, name)))
        {
            return Err(Rejection::invalid(
                "groups",
                format!("`{name}` is named twice"),
            ));
        }
        let others = self.pools.iter().filter(|(name, _)| ***name != *set.name);
        for (pool, others) in others {
            if let Some(name) = groups.iter().find(|name| others.group(name).is_some()) {
                let message = format!("group `{name}` belongs to pool `{pool}`");
                return Err(Rejection::conflict(ErrorReason::GroupInUse, message)
                    .hint("a group serves one pool"));
            }
        }
        Ok(())
    }
}

pub(super) fn admit_machine(machine: Option<&Capacity>) -> Result<(), Rejection> {
    match machine
        .map(Shape::from)
        .filter(|machine| machine.cpu_milli == 0 || !machine.fits(&Shape::MOST))
    {
        Some(machine) => Err(Rejection::invalid(
            "machine",
            format!("a machine with {} isn't possible", machine.describe()),
        )),
        None => Ok(()),
    }
}

fn admit_terms(set: &SetPool, before: &Pool) -> Result<(), Rejection> {
    let min = set.min.unwrap_or(before.min);
    let max = set.max.unwrap_or(before.max);
    if max > limits::MACHINES || min > max {
        let message = format!("{min} to {max} machines isn't possible");
        return Err(Rejection::invalid("max", message).hint(format!(
            "0 to {} machines, with the minimum not above the maximum",
            limits::MACHINES
        )));
    }
    admit_machine(set.machine.as_ref())?;
    let too_long = |limit: Option<u64>| limit.is_some_and(|limit| limit > limits::LONGEST_POOL_MS);
    if too_long(set.idle_ms) || too_long(set.boot_ms) {
        return Err(Rejection::invalid(
            "idle",
            "the idle and boot times are limited to one day",
        ));
    }
    if set.auto_idle && set.idle_ms.is_some() {
        return Err(
            Rejection::invalid("idle", "the idle time can't be both automatic and fixed")
                .hint("set `idle` or `auto_idle`"),
        );
    }
    if too_long(set.backlog_ms) {
        return Err(Rejection::invalid(
            "backlog",
            "the backlog of a machine is a day at most",
        ));
    }
    admit_labels(&set.labels)?;
    if let Some(name) = [POOL, MACHINE_LABEL, QUEUE_LABEL]
        .into_iter()
        .find(|name| set.labels.contains_key(*name))
    {
        return Err(
            Rejection::invalid("labels", format!("the label `{name}` is set by the grid"))
                .hint("choose another name"),
        );
    }
    let mut after = before.clone();
    after.set(set);
    admit_labels(&after.labels)?;
    // Several groups would each grow for the same tasks.
    if after.metrics && !matches!(&*after.groups, [only] if !only.name.is_empty()) {
        return Err(Rejection::invalid(
            "mode",
            "a pool in metrics mode has exactly one Auto Scaling group",
        )
        .hint("name it with `--group NAME`, or use `--mode direct`"));
    }
    Ok(())
}

impl Transition<'_> {
    pub fn set_pool(&mut self, set: &SetPool) -> Outcome {
        let State {
            pools,
            deleted_pools,
            rules,
            ..
        } = &mut *self.state;
        let name = set.name.as_str();
        if set.removed {
            let stopped = pools
                .remove(name)
                .map(|pool| pool.stopped)
                .unwrap_or_default();
            if *rules >= Feature::DeletedPoolStops.since() && !stopped.is_empty() {
                deleted_pools.insert(
                    name.into(),
                    Pool {
                        stopped,
                        ..Pool::new()
                    },
                );
            }
        } else {
            // A new pool takes over the stops of a deleted one with its name.
            let stopped = deleted_pools
                .remove(name)
                .map(|pool| pool.stopped)
                .unwrap_or_default();
            pools
                .entry(name.into())
                .or_insert_with(|| Pool {
                    stopped,
                    ..Pool::by_rules(*rules)
                })
                .set(set);
            if let Some(limit) = &set.shared_limit {
                self.state.share_limit(name, limit);
            }
        }
        Outcome::Pool(set.name.clone())
    }
}
