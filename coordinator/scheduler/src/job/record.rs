//! The record of a task that is neither untouched nor ended.

use std::sync::Arc;

use bytes::Bytes;
use proto::{image::Digest, v1::Cause};

use super::{EndedAttempt, NodeEnd};
use crate::{resources::shape::Shape, sharing::preemption::Eviction};

#[derive(Debug, Clone)]
pub(crate) struct Record {
    /// Number of the latest attempt.
    pub attempt: u32,
    /// Attempts that failed by themselves since the submit or the last `retry`.
    pub failures: u16,
    /// Attempts that the infrastructure lost since the submit or the last `retry`.
    pub lost: u16,
    /// Attempts that ended in a requeue since the submit or the last `retry`.
    pub requeues: u16,
    /// Attempts that were evicted since the submit or the last `retry`.
    pub evictions: u16,
    /// Present from the request to stop the latest attempt with the cause `preempted` until its end is decided.
    pub eviction: Option<Box<Eviction>>,
    /// The minimum memory of the next attempt, if the request has grown; otherwise 0.
    pub memory_mib: u64,
    pub phase: Phase,
}

#[derive(Debug, Clone)]
pub(crate) enum Phase {
    /// The task is queued again. Entered by a return, by a loss, or when a back-off is over; left by a grant or a
    /// cancel. A task whose memory has grown is indexed separately from its job.
    Pending,
    /// A back-off, shown as queued. Entered by a failure that is retried; left by a `Tick` at its time, or a cancel.
    Backoff {
        /// The end of the back-off, in log time.
        until_ms: u64,
    },
    /// A session holds its lease. Entered by a grant; left by the attempt's end or return, or with the session.
    Leased(Lease),
    /// The task exited with 0 and its outputs are uploaded but not completed. Shown as running; holds no capacity. Left
    /// by `published` or `publication failed`; outlives the session that is to complete it.
    Publishing(Arc<Publication>),
    /// A node of a multi-node job has ended, and waits for the other nodes. Shown as running; holds no capacity.
    Ended(Arc<NodeEnd>),
}

#[derive(Debug, Clone)]
pub(crate) struct Lease {
    pub session: u64,
    pub granted_index: u64,
    pub granted_wall_ms: i64,
    /// Log time of its grant.
    pub granted_ms: u64,
    /// The log time between the grant and the report of the start; 0 before rules 9.
    pub start_delay_ms: u32,
    /// The job's revision at the grant.
    pub revision: u32,
    /// The stop request, present once the attempt was asked to stop.
    pub kill: Option<Kill>,
    /// The start time, by the worker's clock; known once the task was reported to run.
    pub start_ms: Option<i64>,
    /// The image that it runs in; reported with its start.
    pub image: Option<Box<Digest>>,
    /// The lease was granted ahead of need, and holds no capacity yet.
    pub ahead: bool,
    /// The process has succeeded, and the attempt uploads its outputs. It holds only its scratch space, and no license.
    pub has_exited: bool,
    /// The lease's resources, if they differ from the job's current first choice.
    pub pinned: Option<Box<Shape>>,
}

/// The reason why an attempt was asked to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Kill {
    /// Index of the entry that asked.
    pub index: u64,
    /// After a cancel the task is cancelled however it ends; after a time limit it fails unless it still succeeds.
    pub cause: Cause,
}

#[derive(Debug, Clone)]
pub(crate) struct Publication {
    /// The session that must complete the uploads, and the index of the assigning entry; absent if that session ended.
    pub assigned: Option<(u64, u64)>,
    /// The fact to record once the outputs are published.
    pub fact: EndedAttempt,
    /// An encoded [`proto::v1::Manifest`].
    pub manifest: Bytes,
    /// The log time at which the attempt's end was accepted; 0 before rules 11.
    pub began_ms: u64,
}

impl Record {
    pub fn lease(&self) -> Option<&Lease> {
        match &self.phase {
            Phase::Leased(lease) => Some(lease),
            Phase::Pending | Phase::Backoff { .. } | Phase::Ended(_) | Phase::Publishing(_) => None,
        }
    }

    pub fn lease_mut(&mut self) -> Option<&mut Lease> {
        match &mut self.phase {
            Phase::Leased(lease) => Some(lease),
            Phase::Pending | Phase::Backoff { .. } | Phase::Ended(_) | Phase::Publishing(_) => None,
        }
    }

    pub fn publication(&self) -> Option<&Publication> {
        match &self.phase {
            Phase::Publishing(publication) => Some(publication),
            Phase::Pending | Phase::Backoff { .. } | Phase::Ended(_) | Phase::Leased(_) => None,
        }
    }
}

impl Lease {
    /// Whether the attempt was asked to stop for a cause that ends its task. Such a request replaces any other.
    pub fn is_stopped_for_good(&self) -> bool {
        self.kill.is_some_and(|kill| kill.cause != Cause::Preempted)
    }

    /// The resources that the lease takes; `current` is what the job asks for now.
    pub fn shape(&self, current: &Shape) -> Shape {
        let granted = self.granted_shape(current);
        if !self.has_exited {
            return granted;
        }

        Shape {
            scratch_gib: granted.scratch_gib,
            ..Shape::default()
        }
    }

    /// The resources with which the task runs, or has run.
    pub fn granted_shape(&self, current: &Shape) -> Shape {
        self.pinned.as_deref().copied().unwrap_or(*current)
    }

    /// Whether the lease holds the capacity for a process: it neither waits for it, nor has given it up.
    pub fn holds_slot(&self) -> bool {
        !self.ahead && !self.has_exited
    }
}
