//! The machines that a trace is played on, and the policy that scales them.

use proto::v1::Capacity;

/// The settings of the simulated pool.
#[derive(Debug, Clone, PartialEq)]
pub struct Terms {
    /// The minimum number of machines.
    pub min: u32,
    /// The maximum number of machines; at least 1.
    pub max: u32,
    /// The idle time after which a machine may be stopped. Absent: as in a new pool.
    pub idle_ms: Option<u64>,
    /// The boot time of a machine.
    pub boot_ms: u64,
    /// Work that may be queued for each machine before the pool starts another one. Absent: as in a new pool.
    pub backlog_ms: Option<u64>,
    /// The capacity of each machine. Without memory, none is reserved.
    pub machine: Capacity,
    /// The fraction of machines that is reclaimed within an hour, 0 to below 1.
    pub spot_loss: f64,
    /// The queues whose tasks all other queues may evict.
    pub preemptible: Vec<String>,
    /// The seed of the random numbers.
    pub seed: u64,
}

/// The policy that decides the number of machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// The grid's own pool.
    Pool,
    /// An Auto Scaling group with target tracking on the backlog per instance.
    Tracking,
    /// No scaling: all machines run from the beginning, and none is lost.
    Always,
}
