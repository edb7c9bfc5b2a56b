//! The core's side of the replicated log: proposals, linearizable reads, snapshots and digests.

pub(crate) mod consistency;
pub(crate) mod proposals;
pub(crate) mod reads;
pub(crate) mod replay;
pub(crate) mod snapshots;
pub(crate) mod wall_clock;
