//! Quotas: the limits of one owner in a queue.

use std::sync::Arc;

use imbl::OrdMap;
use proto::v1::{self, QueueLimits, QuotaSettings};

use crate::{
    resources::shape::{Resource, Shape},
    sharing::queue::{Load, take},
};

/// A queue's quotas by owner. The empty name holds the default for owners without a quota of their own.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Quotas(OrdMap<Arc<str>, Quota>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Quota {
    pub limits: QueueLimits,
    /// Submits per second; 0 means no limit.
    pub max_submits: u32,
}

impl Quota {
    fn set(&mut self, settings: &QuotaSettings) {
        take(&mut self.limits.max_running, settings.max_running);
        take(&mut self.limits.max_cpu_milli, settings.max_cpu_milli);
        take(&mut self.limits.max_memory_mib, settings.max_memory_mib);
        take(&mut self.limits.max_queued, settings.max_queued);
        take(&mut self.limits.max_gpus, settings.max_gpus);
        take(&mut self.max_submits, settings.max_submits);
    }
}

impl Quotas {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn has(&self, owner: &str) -> bool {
        self.0.contains_key(owner)
    }

    /// An owner's quota, or else the default quota, or else no limits.
    pub fn of(&self, owner: &str) -> Quota {
        self.0
            .get(owner)
            .or_else(|| self.0.get(""))
            .copied()
            .unwrap_or_default()
    }

    /// Counts how many more tasks of this shape an owner's quota allows at the given load.
    pub fn remaining_capacity(&self, owner: &str, load: &Load, shape: &Shape) -> u64 {
        load.remaining_capacity(&self.of(owner).limits, shape)
    }

    /// Describes the limit of an owner's quota that blocks a task of this shape at the given load.
    pub fn why_full(&self, owner: &str, load: &Load, shape: &Shape) -> String {
        let QueueLimits {
            max_running,
            max_cpu_milli,
            max_memory_mib,
            max_gpus,
            ..
        } = self.of(owner).limits;
        let alone = |limits: QueueLimits| load.remaining_capacity(&limits, shape) == 0;
        if alone(QueueLimits {
            max_running,
            ..QueueLimits::default()
        }) {
            format!("{} tasks run, {max_running} may at once", load.running)
        } else if alone(QueueLimits {
            max_cpu_milli,
            ..QueueLimits::default()
        }) {
            let cpus = |milli: u64| Resource::Cpu.amount(milli);
            format!(
                "they use {} cpus of {}",
                cpus(load.used.cpu_milli),
                cpus(max_cpu_milli)
            )
        } else if alone(QueueLimits {
            max_gpus,
            ..QueueLimits::default()
        }) {
            format!("they use {} gpus of {max_gpus}", load.used.gpus)
        } else {
            let memory = |mib: u64| Resource::Memory.amount(mib);
            format!(
                "they use {} of memory of {}",
                memory(load.used.memory_mib),
                memory(max_memory_mib)
            )
        }
    }

    pub fn set(&mut self, owner: &str, settings: &QuotaSettings) {
        self.0.entry(owner.into()).or_default().set(settings);
    }

    pub fn remove(&mut self, owner: &str) {
        self.0.remove(owner);
    }

    pub fn view(&self) -> Vec<v1::Quota> {
        let view = |(owner, quota): (&Arc<str>, &Quota)| v1::Quota {
            owner: owner.to_string(),
            limits: Some(quota.limits),
            max_submits: quota.max_submits,
        };
        self.0.iter().map(view).collect()
    }

    pub fn read(quotas: Vec<v1::Quota>) -> Self {
        let read = |quota: v1::Quota| {
            let limits = quota.limits.unwrap_or_default();
            (
                Arc::from(quota.owner),
                Quota {
                    limits,
                    max_submits: quota.max_submits,
                },
            )
        };
        Self(quotas.into_iter().map(read).collect())
    }
}
