//! The faults that a worker reports, and the tasks that each keeps from it.

use crate::v1::{FaultKind, WorkerFault};

/// The `need` of a fault of S3. That of a share is an absolute path.
pub const S3_NEED: &str = "s3";
/// The most faults of one worker.
pub const MAX_FAULTS: usize = 32;
/// The most bytes of a fault's reason, and of its need.
pub const MAX_TEXT_BYTES: usize = 256;

impl WorkerFault {
    /// A fault without a need or an attempt.
    pub fn new(kind: FaultKind, reason: String) -> Self {
        Self {
            kind: kind.into(),
            reason,
            ..Self::default()
        }
    }

    /// Whether the worker can start no task at all.
    pub fn blocks_all_tasks(&self) -> bool {
        matches!(self.kind(), FaultKind::Disk | FaultKind::Command)
    }

    /// Whether the worker counts as unhealthy. A process that can't be killed doesn't count, because a job can cause one.
    pub fn is_unhealthy(&self) -> bool {
        self.blocks_all_tasks() || matches!(self.kind(), FaultKind::Share | FaultKind::S3)
    }
}

/// A worker's report within its limits, and without the kinds that this release doesn't know.
pub fn bounded(faults: &[WorkerFault]) -> Vec<WorkerFault> {
    let known = faults
        .iter()
        .filter(|fault| fault.kind() != FaultKind::Unspecified);

    let bound = |fault: &WorkerFault| WorkerFault {
        reason: line(&fault.reason),
        need: line(&fault.need),
        ..*fault
    };
    known.take(MAX_FAULTS).map(bound).collect()
}

/// A worker's text as one line of at most [`MAX_TEXT_BYTES`].
pub fn line(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_TEXT_BYTES)].replace(char::is_control, " ")
}
