//! A worker as it will be when the plan is applied.

use std::cell::Cell;

use crate::{
    requirements::Requirements,
    session::{Session, WorkerDescriptor},
    shape::Shape,
};

#[derive(Debug)]
pub(super) struct Worker<'s> {
    pub session: u64,
    pub about: &'s WorkerDescriptor,
    pub free: Shape,
    /// The number of leases held ahead of need.
    pub ahead: usize,
    pub sated: bool,
    pub leases: usize,
    pub tenure: Tenure,
    /// The job of the worker's last grant in this plan; 0: none.
    pub granted: u64,
    /// The reservation on this worker, if any.
    pub kept: Option<Kept>,
}

/// Whether a worker comes and goes with the work. Tasks take the kinds in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tenure {
    /// A worker outside of pools.
    Fixed,
    /// A machine of a pool, which goes when it has nothing to do.
    Pooled,
    /// A machine of a pool that boots, or that might be started.
    Expected,
}

/// Room kept on a worker.
#[derive(Debug, Clone)]
pub(super) struct Kept {
    pub job: u64,
    pub shape: Shape,
    /// Log time at which the reserved shape will be free, judging by time limits.
    pub start_ms: u64,
    /// Whether the reservation has kept another task out in this plan.
    pub mattered: Cell<bool>,
}

impl<'s> Worker<'s> {
    /// A worker without any lease.
    pub fn new(session: u64, about: &'s WorkerDescriptor) -> Self {
        Self {
            session,
            about,
            free: about.capacity,
            ahead: 0,
            sated: false,
            leases: 0,
            tenure: Tenure::Fixed,
            granted: 0,
            kept: None,
        }
    }

    pub fn of(id: u64, session: &'s Session) -> Self {
        Self {
            free: session.free(),
            ahead: session.holds.ahead.len(),
            sated: session.sated,
            leases: session.holds.leases.len(),
            ..Self::new(id, &session.about)
        }
    }

    /// The share of its cpus that is free.
    pub fn share(&self) -> f64 {
        self.free.cpu_milli as f64 / self.about.capacity.cpu_milli.max(1) as f64
    }

    /// Whether the worker could run the task if it were idle.
    pub fn could_hold(&self, ask: &Requirements, shape: &Shape) -> bool {
        ask.unmet(self.about).is_none() && shape.fits(&self.about.capacity)
    }

    /// Whether a task may start on the worker now: it fits, and doesn't delay a reservation, because it leaves the
    /// reserved capacity free or ends before that is needed.
    pub fn fits(&self, ask: &Requirements, shape: &Shape, now_ms: u64) -> bool {
        if !shape.fits(&self.free) {
            return false;
        }
        let Some(kept) = &self.kept else { return true };
        let in_time = ask.time_limit_ms > 0 && now_ms.saturating_add(ask.time_limit_ms) <= kept.start_ms;
        let beside = shape.fits(&self.free.less(&kept.shape));
        if !in_time && !beside {
            kept.mattered.set(true);
        }
        in_time || beside
    }
}
