//! The machines that a trace is played on, and who says how many there are.

use proto::v1::Capacity;

/// A pool as it would be set.
#[derive(Debug, Clone, PartialEq)]
pub struct Terms {
    /// Machines that there are at least.
    pub min: u32,
    /// Machines that there are at most; at least 1.
    pub max: u32,
    /// A machine that has had nothing for so long may go. Absent: as in a new pool.
    pub idle_ms: Option<u64>,
    /// How long one takes to start.
    pub boot_ms: u64,
    /// Work that may be queued for each machine before the pool starts another one. Absent: as in a new pool.
    pub backlog_ms: Option<u64>,
    /// What each has. Without memory, none is reserved.
    pub machine: Capacity,
    /// Which share of the machines is taken back within an hour, 0 to below 1.
    pub spot_loss: f64,
    /// The seed of the random numbers.
    pub seed: u64,
}

/// What decides the number of machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// The grid's own pool.
    Pool,
    /// An Auto Scaling group with target tracking on the backlog per instance.
    Tracking,
    /// No scaling: all machines run from the beginning, and none is lost.
    Always,
}
