//! The capacity for further machines: below a pool's own maximum, and below a limit on CPUs that several pools share.
//!
//! Each pool holds a copy of its shared limit, and `apply` keeps the copies equal. Retired machines count until they are
//! stopped, because they cost money until then.

use std::collections::BTreeMap;

use super::{Group, Machine, Pool};
use crate::State;

impl Group {
    /// The CPUs with which a machine counts against a shared limit: one while its size is unknown.
    pub fn cpu_milli(&self) -> u64 {
        self.machine
            .map_or(1_000, |machine| machine.cpu_milli.max(1))
    }
}

impl Pool {
    pub fn limit_name(&self) -> Option<&str> {
        self.shared_limit.as_ref().map(|limit| &*limit.name)
    }

    /// The most machines that the pool could have if all other pools were empty.
    pub fn most_machines(&self) -> u32 {
        self.groups
            .iter()
            .map(|group| self.most_machines_of(group))
            .max()
            .unwrap_or_default()
    }

    /// Like [`Self::most_machines`], for one group.
    pub fn most_machines_of(&self, group: &Group) -> u32 {
        (self.limit_cpu_milli() / group.cpu_milli()).min(self.max.into()) as u32
    }

    /// A machine whose group was removed counts like one of the first group.
    pub fn cpu_milli_of(&self, machine: &Machine) -> u64 {
        self.group(&machine.group)
            .unwrap_or(&self.groups[0])
            .cpu_milli()
    }

    pub fn limit_cpu_milli(&self) -> u64 {
        self.shared_limit
            .as_ref()
            .map_or(u64::MAX, |limit| u64::from(limit.max_cpus()) * 1_000)
    }

    /// The CPUs of the machines that are not retired.
    pub fn kept_cpu_milli(&self) -> u64 {
        let kept = self.machines.values().filter(|machine| !machine.retired);
        kept.map(|machine| self.cpu_milli_of(machine)).sum()
    }

    fn used_cpu_milli(&self) -> u64 {
        match &*self.groups {
            [only] => only.cpu_milli() * self.machines.len() as u64,
            _ => self
                .machines
                .values()
                .map(|machine| self.cpu_milli_of(machine))
                .sum(),
        }
    }
}

/// The capacity of all pools, from which planned machines can be taken.
#[derive(Debug, Clone, Default)]
pub(crate) struct PoolCapacity<'s> {
    /// The planned machines, by pool.
    planned: BTreeMap<&'s str, u32>,
    /// The CPUs of existing and planned machines, by shared limit.
    used_cpu_milli: BTreeMap<&'s str, u64>,
}

impl<'s> PoolCapacity<'s> {
    /// The capacity that is left beside the `held` machines of each pool.
    pub fn new(state: &'s State, held: &BTreeMap<String, u32>) -> Self {
        let mut capacity = Self::default();
        for (name, pool) in &state.pools {
            if let Some(limit) = pool.limit_name() {
                *capacity.used_cpu_milli.entry(limit).or_default() += pool.used_cpu_milli();
            }
            if let Some(count) = held.get(&**name)
                && let Some(largest) = pool.groups.iter().max_by_key(|group| group.cpu_milli())
            {
                capacity.take(name, pool, largest, *count);
            }
        }
        capacity
    }

    /// The machines that a pool's own maximum allows.
    pub fn places(&self, name: &str, pool: &Pool) -> u32 {
        pool.max
            .saturating_sub(pool.machines.len() as u32 + self.planned.get(name).unwrap_or(&0))
    }

    /// The machines of a group that both limits allow.
    pub fn machines(&self, name: &str, pool: &Pool, group: &Group) -> u32 {
        let free = pool
            .limit_cpu_milli()
            .saturating_sub(self.used_cpu_milli(pool));
        (free / group.cpu_milli()).min(self.places(name, pool).into()) as u32
    }

    /// The CPUs in use under a pool's shared limit.
    pub fn used_cpu_milli(&self, pool: &Pool) -> u64 {
        pool.limit_name()
            .and_then(|limit| self.used_cpu_milli.get(limit))
            .copied()
            .unwrap_or_default()
    }

    /// Takes capacity for machines, even more than there is.
    pub fn take(&mut self, name: &'s str, pool: &'s Pool, group: &Group, count: u32) {
        *self.planned.entry(name).or_default() += count;
        if let Some(limit) = pool.limit_name() {
            *self.used_cpu_milli.entry(limit).or_default() += group.cpu_milli() * u64::from(count);
        }
    }
}

impl State {
    pub(crate) fn pool_capacity(&self) -> PoolCapacity<'_> {
        PoolCapacity::new(self, &BTreeMap::new())
    }

    /// The number of further machines that a group may have beside the `held` machines of each pool.
    pub fn capacity_of_group(&self, name: &str, group: &str, held: &BTreeMap<String, u32>) -> u32 {
        let Some(pool) = self.pools.get(name) else {
            return 0;
        };
        PoolCapacity::new(self, held).machines(
            name,
            pool,
            pool.group(group).unwrap_or(&pool.groups[0]),
        )
    }

    /// The pools under a shared limit.
    pub(crate) fn pools_under(&self, limit: &str) -> impl Iterator<Item = &Pool> {
        self.pools
            .values()
            .filter(move |pool| pool.limit_name() == Some(limit))
    }
}
