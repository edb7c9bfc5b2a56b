//! Sessions: a worker's membership in the grid, from its join.
//!
//! A session is opened by a worker's join and ends by an entry that expires it, or by a join of a worker of the
//! same name. While it lives it may hold leases and publications; with its end all its leases are lost. A crash
//! of a coordinator changes nothing of it.

mod absences;
mod holdings;
mod table;

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use proto::{
    internal::{OpenSession, state_sessions::Described},
    v1::{Machine, WorkerFault},
};

pub(crate) use self::{
    absences::{Absence, Absences},
    holdings::SessionHoldings,
    table::Sessions,
};
use crate::{resources::shape::Shape, sharing::preemption::Claim};

#[derive(Debug, Clone)]
pub(crate) struct Session {
    pub descriptor: Arc<WorkerDescriptor>,
    /// Absent until the worker joins or resumes under [`crate::Feature::CurrentDescriptions`].
    pub described: Option<Described>,
    /// Log time at which the worker was noted as silent for half the session's timeout.
    pub silent_since_ms: Option<u64>,
    /// The reason why the worker is draining, if it is. A draining session never gets tasks again.
    pub draining: Option<Arc<str>>,
    /// The reason why the worker is cordoned, if it is. It gets no tasks until it is uncordoned.
    pub cordoned: Option<Arc<str>>,
    /// The disk that the worker reports as full. The worker gets no tasks until it reports otherwise.
    pub full_disk: Option<Arc<str>>,
    /// Host name of another machine that claims the worker's name; for display only.
    pub rival: Option<Arc<str>>,
    /// Highest sequence of its reports that was applied.
    pub applied_sequence: u64,
    /// The worker returned a lease unstarted, so it gets no grants ahead until one of its attempts ends.
    pub sated: bool,
    pub health: Health,
    /// The room that belongs to jobs for which tasks were evicted, oldest claim first.
    pub claims: Vec<Claim>,
    /// Derived from the jobs' records.
    pub holds: SessionHoldings,
}

/// A worker's recent failures and successes, which decide on its quarantine.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Health {
    /// Distinct jobs that failed on the worker since its last success.
    pub failed_jobs: Vec<u64>,
    /// Log time of the first of these failures.
    pub failing_since_ms: u64,
    /// Log time of the last success.
    pub succeeded_ms: Option<u64>,
    /// The streak of failures since the last success, for the first job that keeps failing.
    pub failed_row: Row,
    /// The reason why the worker is quarantined, if it is. It gets no tasks until that expires or an operator uncordons it.
    pub quarantined: Option<Arc<str>>,
    /// Empty before [`crate::Feature::QuarantineEvidence`].
    pub evidence: Evidence,
}

/// The evidence against a worker since its last success, and the expiry of its quarantine.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Evidence {
    /// Distinct owners whose tasks failed on the worker.
    pub failed_owners: Vec<Arc<str>>,
    /// Tasks that failed to stage on the worker and then succeeded on another.
    pub staged_elsewhere: u32,
    pub suspicion: Option<Suspicion>,
    /// Quarantines that have expired; each doubles the length of the next.
    pub quarantines: u32,
    /// Log time at which the quarantine expires; 0 without one.
    pub until_ms: u64,
}

/// Evidence that comes from the tasks of one owner, who could have staged it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Suspicion {
    pub owner: Arc<str>,
    pub reason: Arc<str>,
    /// Failures of other owners on the worker since then.
    pub confirmations: u32,
}

/// Tasks of one job that failed on one worker, none having succeeded there meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Row {
    pub job: u64,
    pub count: u32,
    /// The lowest and the highest ordinal among them.
    pub lowest: u32,
    pub highest: u32,
}

/// The description of a session's worker, as given at its join or its last restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WorkerDescriptor {
    pub worker: Arc<str>,
    pub pool: String,
    pub labels: BTreeMap<String, String>,
    pub capacity: Shape,
    pub version: String,
    /// The worker's machine; absent before rules 3, and for workers of older releases.
    pub machine: Option<Machine>,
    /// A hash of what its certificate entitled it to; empty before rules 7, and for a certificate made by hand.
    pub certified: Bytes,
    /// Wall clock at its join.
    pub opened_ms: i64,
    /// What the worker last reported to be wrong with its GPUs. They still count in its capacity.
    pub gpu_fault: Option<Arc<str>>,
    /// What the worker's health checks last reported.
    pub faults: Vec<WorkerFault>,
}

impl WorkerDescriptor {
    /// The description of a worker that joins at wall-clock time `opened_ms`.
    pub fn of(open: &OpenSession, opened_ms: i64) -> Self {
        Self {
            worker: open.worker.as_str().into(),
            pool: open.pool.clone(),
            labels: open.labels.clone(),
            capacity: open.capacity.as_ref().map(Shape::from).unwrap_or_default(),
            version: open.version.clone(),
            machine: open.machine.clone(),
            // A slice would keep its whole entry in memory.
            certified: Bytes::copy_from_slice(&open.certified),
            opened_ms,
            gpu_fault: None,
            faults: Vec::new(),
        }
    }

    /// This worker as it will be once it has no faults.
    pub fn repaired(&self) -> Cow<'_, Self> {
        if self.gpu_fault.is_none() && self.faults.is_empty() {
            return Cow::Borrowed(self);
        }

        Cow::Owned(Self {
            gpu_fault: None,
            faults: Vec::new(),
            ..self.clone()
        })
    }
}

impl Session {
    pub fn free(&self) -> Shape {
        if self.is_over_capacity() {
            return Shape::default();
        }
        self.descriptor.capacity.less(self.holds.used())
    }

    /// Whether the session has a lease of this job.
    pub fn holds_task_of(&self, job_id: u64) -> bool {
        let mut tasks = self.holds.leases().range((job_id, 0)..=(job_id, u32::MAX));
        tasks.next().is_some()
    }

    /// Whether the worker has restarted with less capacity than its leases still take.
    pub fn is_over_capacity(&self) -> bool {
        !self.holds.used().fits(&self.descriptor.capacity)
    }

    /// Whether the session may be granted tasks.
    pub fn accepts(&self) -> bool {
        self.in_service() && self.full_disk.is_none() && !self.descriptor.is_blocked()
    }

    /// Whether the session may be granted tasks, ignoring a full disk and faults, which clear without an operator.
    pub fn in_service(&self) -> bool {
        self.draining.is_none() && self.cordoned.is_none() && self.health.quarantined.is_none()
    }
}
