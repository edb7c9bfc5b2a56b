//! The leases and publications of one session, and the capacity that they take.

use imbl::OrdSet;

use crate::{job::Lease, resources::shape::Shape};

/// A task: job, ordinal.
type Task = (u64, u32);
/// A lease that holds no capacity yet: log index of its grant, job, ordinal.
type AheadLease = (u64, u64, u32);

/// One session's part of the jobs' records, from which it is derived.
#[derive(Debug, Clone, Default)]
pub(crate) struct SessionHoldings {
    used: Shape,
    leases: OrdSet<Task>,
    ahead: OrdSet<AheadLease>,
    exited: OrdSet<Task>,
    publications: OrdSet<Task>,
}

impl SessionHoldings {
    /// Capacity that is taken.
    pub fn used(&self) -> &Shape {
        &self.used
    }

    /// Every lease.
    pub fn leases(&self) -> &OrdSet<Task> {
        &self.leases
    }

    /// The leases that hold no capacity yet, in the order of their grants.
    pub fn ahead(&self) -> &OrdSet<AheadLease> {
        &self.ahead
    }

    /// The leases whose process has succeeded, and that hold only scratch space.
    pub fn exited(&self) -> &OrdSet<Task> {
        &self.exited
    }

    /// Publications that the session must complete.
    pub fn publications(&self) -> &OrdSet<Task> {
        &self.publications
    }

    /// Whether the session has neither a lease nor a publication.
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty() && self.publications.is_empty()
    }

    /// Whether a task's process has succeeded, and its outputs are still on their way.
    pub fn is_finishing(&self) -> bool {
        !self.exited.is_empty() || !self.publications.is_empty()
    }

    /// Adds a lease that takes its capacity at once.
    pub fn add_lease(&mut self, task: Task, shape: &Shape) {
        self.leases.insert(task);
        self.used.add(shape);
    }

    /// Adds a lease that takes no capacity until it is promoted.
    pub fn add_lease_ahead(&mut self, (job_id, ordinal): Task, granted_index: u64) {
        self.leases.insert((job_id, ordinal));
        self.ahead.insert((granted_index, job_id, ordinal));
    }

    /// Adds a lease from a snapshot, where it has this `shape` now.
    pub fn restore_lease(&mut self, task: Task, lease: &Lease, shape: &Shape) {
        if lease.ahead {
            self.add_lease_ahead(task, lease.granted_index);
        } else {
            self.add_lease(task, shape);
        }

        if lease.has_exited {
            self.exited.insert(task);
        }
    }

    /// Lets a lease that was held ahead take its capacity.
    pub fn promote_lease(&mut self, lease: AheadLease, shape: &Shape) {
        self.ahead.remove(&lease);
        self.used.add(shape);
    }

    /// Frees a lease's capacity, so that it is held ahead.
    pub fn demote_lease(&mut self, lease: AheadLease, shape: &Shape) {
        self.ahead.insert(lease);
        self.used.subtract(shape);
    }

    /// Notes that a lease's process has succeeded, and no longer needs the `freed` capacity.
    pub fn note_exit(&mut self, task: Task, freed: &Shape) {
        self.used.subtract(freed);
        self.exited.insert(task);
    }

    /// Removes a lease that has this `shape` now, and frees the capacity that it holds.
    pub fn remove_lease(&mut self, task: Task, lease: &Lease, shape: &Shape) {
        self.leases.remove(&task);
        if lease.has_exited {
            self.exited.remove(&task);
        }

        if lease.ahead {
            let (job_id, ordinal) = task;
            self.ahead.remove(&(lease.granted_index, job_id, ordinal));
        } else {
            self.used.subtract(shape);
        }
    }

    pub fn add_publication(&mut self, task: Task) {
        self.publications.insert(task);
    }

    pub fn remove_publication(&mut self, task: Task) {
        self.publications.remove(&task);
    }
}
