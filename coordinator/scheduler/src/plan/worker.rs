//! A worker as it will be when the plan is applied.

use std::rc::Rc;

use super::reservations::PlannedReservation;
use crate::resources::{
    requirements::Requirements,
    session::{Session, WorkerDescriptor},
    shape::Shape,
};

#[derive(Debug)]
pub(super) struct Worker<'s> {
    pub session: u64,
    pub descriptor: &'s WorkerDescriptor,
    pub free: Shape,
    /// The number of leases held ahead of need.
    pub ahead: usize,
    /// The worker gets no grants ahead of need.
    pub sated: bool,
    pub leases: usize,
    /// Whether the worker uploads or publishes the outputs of a task that has given up its capacity.
    pub is_finishing: bool,
    pub lifetime: WorkerLifetime,
    /// The job of the worker's last grant in this plan.
    pub last_granted_job: Option<u64>,
    /// The reservations on this worker, oldest first.
    pub reserved: Vec<ReservedCapacity<'s>>,
}

/// Whether a worker comes and goes with the work. Tasks take the kinds in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WorkerLifetime {
    /// A worker outside of pools.
    Fixed,
    /// A machine of a pool, which goes when it has nothing to do.
    Pooled,
    /// A machine of a pool that boots, or that might be started.
    Expected,
}

/// Capacity that is reserved on a worker.
#[derive(Debug, Clone)]
pub(super) struct ReservedCapacity<'s> {
    pub reservation: Rc<PlannedReservation<'s>>,
    pub shape: Shape,
    /// The machine was or would be started for other work, which it takes even without a time limit.
    pub is_new: bool,
}

impl ReservedCapacity<'_> {
    /// Whether any job with these requirements may use the room for now.
    pub fn admits(&self, requirements: &Requirements) -> bool {
        self.reservation.backfills(requirements) || (self.is_new && requirements.time_limit_ms == 0)
    }
}

impl<'s> Worker<'s> {
    /// A worker without any lease.
    pub fn new(session: u64, descriptor: &'s WorkerDescriptor) -> Self {
        Self {
            session,
            descriptor,
            free: descriptor.capacity,
            ahead: 0,
            sated: false,
            leases: 0,
            is_finishing: false,
            lifetime: WorkerLifetime::Fixed,
            last_granted_job: None,
            reserved: Vec::new(),
        }
    }

    pub fn of(id: u64, session: &'s Session) -> Self {
        Self {
            free: session.free(),
            ahead: session.holds.ahead().len(),
            sated: session.sated,
            leases: session.holds.leases().len(),
            is_finishing: session.holds.is_finishing(),
            ..Self::new(id, &session.descriptor)
        }
    }

    /// Takes the capacity for one task, which must be free.
    pub fn lease(&mut self, shape: &Shape) {
        self.free.subtract(shape);
        self.leases += 1;
    }

    /// The share of its cpus that is free.
    pub fn free_share(&self) -> f64 {
        self.free.cpu_milli as f64 / self.descriptor.capacity.cpu_milli.max(1) as f64
    }

    /// Whether the worker could run the task if it were idle.
    pub fn could_hold(&self, requirements: &Requirements, shape: &Shape) -> bool {
        requirements.unmet(self.descriptor).is_none() && shape.fits(&self.descriptor.capacity)
    }

    /// Whether the worker has joined or is outside of pools, and could run some alternative of the task if it were idle.
    pub fn is_reservable_for(&self, requirements: &Requirements) -> bool {
        self.lifetime != WorkerLifetime::Expected
            && requirements.shape_on(self.descriptor).is_some()
    }

    /// Whether a task without precedence may start on the worker now.
    pub fn fits(&self, requirements: &Requirements, shape: &Shape) -> bool {
        shape.fits(&self.free) && self.barrier(requirements, shape, |_| false).is_none()
    }

    /// The first reservation that keeps a task out: the task doesn't fit beside it, pass it or backfill it.
    ///
    /// Contests every reservation whose capacity the task needs and doesn't pass, so that it is stored: `explain` must know
    /// those behind the first too.
    pub fn barrier(
        &self,
        requirements: &Requirements,
        shape: &Shape,
        passes: impl Fn(&PlannedReservation) -> bool,
    ) -> Option<&PlannedReservation<'s>> {
        let mut first = None;
        for reserved in &self.reserved {
            if self.fits_beside(shape, reserved) || passes(&reserved.reservation) {
                continue;
            }

            reserved.reservation.contest();
            if first.is_none() && !reserved.admits(requirements) {
                first = Some(&*reserved.reservation);
            }
        }
        first
    }

    /// Whether a task fits into the free capacity that a reservation leaves.
    pub fn fits_beside(&self, shape: &Shape, reserved: &ReservedCapacity) -> bool {
        shape.fits(&self.free.less(&reserved.shape))
    }
}
