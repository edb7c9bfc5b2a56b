//! Queues: named orders of jobs, among which the grid is shared.

use std::sync::Arc;

use imbl::OrdMap;
use proto::v1::{Placement, QueueGuarantee, QueueLimits, QueueSettings};

use crate::{
    job::Runs,
    limits,
    resources::shape::Shape,
    sharing::{
        preemption::{Losses, Policy, milliseconds},
        quotas::Quotas,
        reservations::QueueReservation,
        usage::Usage,
    },
};

/// The queue of jobs that name none. It is there from the beginning and stays.
pub(crate) const DEFAULT: &str = "default";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Queue {
    pub weight: u32,
    pub paused: bool,
    /// The queue accepts no new jobs.
    pub draining: bool,
    pub limits: QueueLimits,
    pub quotas: Quotas,
    pub guarantee: QueueGuarantee,
    pub placement: Placement,
    pub policy: Policy,
    pub losses: Losses,
    pub usage: Usage,
    /// Recent run times of the queue's tasks.
    pub recent: Runs,
    /// Absent from rules 9 on.
    pub reservation: Option<QueueReservation>,
    /// The operator's setting; see [`Self::patience_ms`].
    pub patience_ms: Option<u64>,
    /// Derived: whether its tier or its guarantee lets it evict tasks of some other queue.
    pub may_evict: bool,
    /// Derived: the queue's current load.
    pub load: Load,
    /// Derived: the load of each owner who has any.
    pub owners: OrdMap<Arc<str>, Load>,
}

/// Derived: a queue's current load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Load {
    /// Tasks that wait, back-offs and dependencies included.
    pub queued: u64,
    /// Tasks with a lease.
    pub running: u64,
    /// Those of them that are held ahead, and so wait for capacity on their workers.
    pub ahead: u64,
    /// Capacity that they hold.
    pub used: Shape,
}

impl Load {
    /// Counts a new lease. A lease held ahead takes no capacity yet.
    pub fn lease(&mut self, shape: &Shape, ahead: bool) {
        self.running += 1;
        if ahead {
            self.ahead += 1;
        } else {
            self.used.add(shape);
        }
    }

    /// The tasks that are shown as queued: all that wait for capacity, in the queue or on a worker.
    pub fn shown_queued(&self) -> u64 {
        self.queued + self.ahead
    }

    /// The tasks that are shown as running: those that hold capacity.
    pub fn shown_running(&self) -> u64 {
        self.running.saturating_sub(self.ahead)
    }

    /// This load with `count` more running tasks of a shape.
    pub fn with(mut self, shape: &Shape, count: u32) -> Self {
        self.running += u64::from(count);
        self.used = self.used.with(shape, count);
        self
    }

    /// Counts the end of a lease.
    pub fn end(&mut self, shape: &Shape, ahead: bool) {
        self.running -= 1;
        if ahead {
            self.ahead = self.ahead.saturating_sub(1);
        } else {
            self.used.subtract(shape);
        }
    }

    /// Counts how many more tasks of this shape these limits allow. A limit of zero is none.
    pub fn remaining_capacity(&self, limits: &QueueLimits, shape: &Shape) -> u64 {
        let left = |most: u64, used: u64, each: u64| match (most, each) {
            (0, _) | (_, 0) => u64::MAX,
            (most, each) => most.saturating_sub(used) / each,
        };
        left(limits.max_running, self.running, 1)
            .min(left(
                limits.max_cpu_milli,
                self.used.cpu_milli,
                shape.cpu_milli,
            ))
            .min(left(
                limits.max_memory_mib,
                self.used.memory_mib,
                shape.memory_mib,
            ))
            .min(left(
                limits.max_gpus,
                self.used.gpus.into(),
                shape.gpus.into(),
            ))
    }
}

/// Overwrites a setting if a new value is given.
pub(crate) fn take<T: Copy>(field: &mut T, value: Option<T>) {
    *field = value.unwrap_or(*field);
}

impl Queue {
    pub fn new() -> Self {
        Self {
            weight: 1,
            paused: false,
            draining: false,
            limits: QueueLimits::default(),
            quotas: Quotas::default(),
            guarantee: QueueGuarantee::default(),
            placement: Placement::Spread,
            policy: Policy::default(),
            losses: Losses::default(),
            usage: Usage::default(),
            recent: Runs::default(),
            reservation: None,
            patience_ms: None,
            may_evict: false,
            load: Load::default(),
            owners: OrdMap::new(),
        }
    }

    /// Applies the settings that are present.
    pub fn set(&mut self, settings: &QueueSettings) {
        take(&mut self.weight, settings.weight);
        take(&mut self.paused, settings.paused);
        take(&mut self.draining, settings.draining);
        take(&mut self.limits.max_running, settings.max_running);
        take(&mut self.limits.max_cpu_milli, settings.max_cpu_milli);
        take(&mut self.limits.max_memory_mib, settings.max_memory_mib);
        take(&mut self.limits.max_queued, settings.max_queued);
        take(&mut self.limits.max_gpus, settings.max_gpus);
        take(&mut self.guarantee.running, settings.guaranteed_running);
        take(&mut self.guarantee.cpu_milli, settings.guaranteed_cpu_milli);
        take(
            &mut self.guarantee.memory_mib,
            settings.guaranteed_memory_mib,
        );
        take(&mut self.guarantee.gpus, settings.guaranteed_gpus);
        take(
            &mut self.placement,
            settings
                .placement
                .and_then(|placement| Placement::try_from(placement).ok()),
        );
        self.patience_ms = settings
            .patience
            .and_then(milliseconds)
            .or(self.patience_ms);
        self.policy.set(settings);
    }

    /// The run time that this queue's reservations assume for a task without a time limit.
    pub fn patience_ms(&self) -> u64 {
        self.patience_ms.unwrap_or(limits::PATIENCE_MS)
    }

    /// Whether the queue has a limit on its running tasks or their resources.
    pub fn has_limits(&self) -> bool {
        let limits = &self.limits;
        limits.max_running > 0
            || limits.max_cpu_milli > 0
            || limits.max_memory_mib > 0
            || limits.max_gpus > 0
    }

    /// Counts how many more tasks of this shape the queue's limits allow at the given load.
    pub fn remaining_capacity(&self, load: &Load, shape: &Shape) -> u64 {
        load.remaining_capacity(&self.limits, shape)
    }

    /// An owner's load in the queue.
    pub fn load_of(&self, owner: &str) -> Load {
        self.owners.get(owner).copied().unwrap_or_default()
    }

    /// Applies a change to both the queue's load and the owner's.
    pub fn count(&mut self, owner: &Arc<str>, change: impl Fn(&mut Load)) {
        change(&mut self.load);
        let load = self.owners.entry(owner.clone()).or_default();
        change(load);
        if *load == Load::default() {
            self.owners.remove(owner);
        }
    }

    /// Whether `load` is below the queue's guarantee.
    pub fn is_short(&self, load: &Load) -> bool {
        load.running < self.guarantee.running
            || load.used.cpu_milli < self.guarantee.cpu_milli
            || load.used.memory_mib < self.guarantee.memory_mib
            || u64::from(load.used.gpus) < self.guarantee.gpus
    }

    /// Brings the usage up to date. Must be called before any change of `load.used`.
    pub fn count_usage(&mut self, now_ms: u64, half_life_ms: u64) {
        if self.usage.at_ms < now_ms {
            self.usage = self.usage.until(now_ms, &self.load.used, half_life_ms);
        }
    }
}
