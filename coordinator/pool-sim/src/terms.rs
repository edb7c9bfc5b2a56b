//! The machines that a trace is played on, and the policy that scales them.

use std::collections::BTreeMap;

use proto::{
    limits::MACHINES,
    v1::{Capacity, MachinePrice, PoolSettings, SharedLimit},
};

use crate::{Job, Trace};

/// The settings of a simulation.
#[derive(Debug, Clone, PartialEq)]
pub struct Terms {
    /// At least one pool, and exactly one for any policy but [`Policy::Pool`].
    pub pools: Vec<PoolTerms>,
    /// The fraction of machines that is reclaimed within an hour, 0 to below 1.
    pub spot_loss: f64,
    /// The queues whose tasks all other queues may evict.
    pub preemptible: Vec<String>,
    /// The seed of the random numbers.
    pub seed: u64,
}

/// The settings of a simulated pool.
#[derive(Debug, Clone, PartialEq)]
pub struct PoolTerms {
    /// The pool's name.
    pub name: String,
    /// The minimum number of machines.
    pub min: u32,
    /// The maximum number of machines.
    pub max: u32,
    /// The idle time after which a machine may be stopped. Absent: as in a new pool.
    pub idle_ms: Option<u64>,
    /// The boot time of a machine.
    pub boot_ms: u64,
    /// Work that may be queued for each machine before the pool starts another one. Absent: as in a new pool.
    pub backlog_ms: Option<u64>,
    /// The capacity of each machine. Without memory, none is reserved.
    pub machine: Capacity,
    /// The hourly price of a machine.
    pub price: Option<f64>,
    /// The limit on CPUs that it shares with other pools.
    pub shared_limit: Option<SharedLimit>,
}

impl Terms {
    /// These pools, without Spot interruptions or evictions.
    pub fn of(pools: Vec<PoolTerms>) -> Self {
        Self {
            pools,
            spot_loss: 0.0,
            preemptible: Vec::new(),
            seed: 1,
        }
    }

    /// The alternatives to several pools: each one that holds all playable tasks, alone and with the CPUs of all.
    pub fn single_pools(&self, trace: &Trace) -> Vec<Self> {
        let mut by_limit: BTreeMap<Option<&str>, u64> = BTreeMap::new();
        for pool in &self.pools {
            let sum = by_limit
                .entry(pool.shared_limit.as_ref().map(|limit| &*limit.name))
                .or_default();
            *sum =
                (*sum + u64::from(pool.max) * pool.machine.cpu_milli).min(pool.limit_cpu_milli());
        }
        let alone = |pool: &PoolTerms| {
            let max = (by_limit.values().sum::<u64>() / pool.machine.cpu_milli)
                .clamp(pool.min.into(), MACHINES.into()) as u32;
            Self {
                pools: vec![PoolTerms {
                    max,
                    shared_limit: None,
                    ..pool.clone()
                }],
                ..self.clone()
            }
        };
        let holds_all = |pool: &&PoolTerms| {
            trace
                .jobs()
                .iter()
                .all(|job| pool.holds(job) || !self.holds(job))
        };
        let may_grow = |pool: &&PoolTerms| pool.machine.cpu_milli <= pool.limit_cpu_milli();
        self.pools
            .iter()
            .filter(may_grow)
            .filter(holds_all)
            .map(alone)
            .collect()
    }

    pub(crate) fn holds(&self, job: &Job) -> bool {
        self.pools.iter().any(|pool| pool.holds(job))
    }
}

impl PoolTerms {
    /// A pool with the settings of a new one.
    pub fn new(name: &str, max: u32, machine: Capacity) -> Self {
        Self {
            name: name.to_owned(),
            min: 0,
            max,
            idle_ms: None,
            boot_ms: 60_000,
            backlog_ms: None,
            machine,
            price: None,
            shared_limit: None,
        }
    }

    /// Puts the pool under the one limit of all pools for which this is called.
    pub fn share_limit(&mut self, max_cpus: u32) {
        self.shared_limit = Some(SharedLimit {
            name: "default".to_owned(),
            max_cpus: Some(max_cpus),
        });
    }

    fn limit_cpu_milli(&self) -> u64 {
        self.shared_limit
            .as_ref()
            .map_or(u64::MAX, |limit| u64::from(limit.max_cpus()) * 1_000)
    }

    fn holds(&self, job: &Job) -> bool {
        job.fits(&self.machine) && self.machine.cpu_milli <= self.limit_cpu_milli()
    }

    pub(crate) fn settings(&self, groups: Vec<String>) -> PoolSettings {
        let span = |ms: u64| prost_types::Duration {
            seconds: (ms / 1_000) as i64,
            nanos: (ms % 1_000) as i32 * 1_000_000,
        };
        let price = |price: f64| MachinePrice {
            instance_type: self.name.clone(),
            micros_an_hour: (price * 1e6).round() as u64,
        };
        PoolSettings {
            min: Some(self.min),
            max: Some(self.max),
            idle: self.idle_ms.map(span),
            boot: Some(span(self.boot_ms)),
            machine: Some(self.machine),
            groups,
            backlog: self.backlog_ms.map(span),
            prices: self.price.map(price).into_iter().collect(),
            shared_limit: self.shared_limit.clone(),
            ..PoolSettings::default()
        }
    }
}

/// The policy that decides the number of machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// The grid's own pools.
    Pool,
    /// An Auto Scaling group with target tracking on the backlog per instance.
    Tracking,
    /// No scaling: all machines run from the beginning, and none is lost.
    Always,
}
