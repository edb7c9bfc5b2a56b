//! Detects a lost disk: this coordinator isn't bootstrapped, yet a cluster sends it messages for its former disk.
//! Bootstrapping it would create a second grid beside the first, for the same clients.

use std::{
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use proto::{ErrorReason, internal::PeerBatch};
use tonic::{Code, Status};
use tracing::warn;

use crate::api::status;

/// The time for which a peer's message counts as evidence. Members send messages every few hundred milliseconds while
/// one of them leads, and every few seconds during elections.
const HOLDS: Duration = Duration::from_secs(15);

/// The advice for a coordinator that has lost its disk.
pub const HINT: &str = "it rejoins by itself once a quorum of the other coordinators is running; if most disks are lost \
                        for good, run `millgrid-coordinator recover` on a coordinator that still has its disk";

/// The cluster that last addressed this coordinator's former disk.
#[derive(Default)]
pub struct LostDisk {
    last: Mutex<Option<(Instant, Cluster)>>,
}

/// A cluster whose members count a coordinator as theirs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// The cluster's id.
    pub id: String,
    /// The name of the member that sent the message.
    pub member: String,
    /// The sender's peer address; empty if its release doesn't send one.
    pub peer_address: String,
}

impl LostDisk {
    /// Notes a peer's batch as evidence of a lost disk if it is addressed to another id than `own_id`.
    pub fn heard(&self, sender: &str, batch: &PeerBatch, own_id: u64) {
        // In a bootstrap that is under way, some members know of it before others.
        if batch.to == own_id {
            return;
        }
        let peer_address = batch
            .sender
            .as_ref()
            .map(|sender| sender.peer_address.clone())
            .unwrap_or_default();
        let cluster = Cluster {
            id: batch.cluster_id.clone(),
            member: sender.to_owned(),
            peer_address,
        };
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if last
            .as_ref()
            .is_none_or(|(_, known)| known.id != cluster.id)
        {
            warn!(
                cluster_id = cluster.id,
                member = sender,
                "{}",
                cluster.problem()
            );
        }
        *last = Some((Instant::now(), cluster));
    }

    /// The cluster that recently addressed this coordinator's former disk, if any.
    pub fn cluster(&self) -> Option<Cluster> {
        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last.as_ref()
            .filter(|(heard, _)| heard.elapsed() < HOLDS)
            .map(|(_, cluster)| cluster.clone())
    }
}

impl Cluster {
    /// A description of the problem, for operators.
    pub fn problem(&self) -> String {
        format!(
            "this coordinator has an empty disk, but `{}` still lists its previous disk as a member of cluster {}",
            self.member, self.id
        )
    }

    /// The answer to a bootstrap.
    pub fn refusal(&self) -> Status {
        let hint = "it rejoins by itself once there is a leader; see `millgrid cluster status`. For \
                    a new grid, stop the coordinators of the old one";
        status::refused(
            Code::FailedPrecondition,
            ErrorReason::DiskLost,
            &self.problem(),
            hint,
            "",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_meant_for_another_disk_counts() {
        let lost = LostDisk::default();
        let batch = |to| PeerBatch {
            cluster_id: "grid".to_owned(),
            to,
            ..PeerBatch::default()
        };
        lost.heard("c2", &batch(7), 7);
        assert_eq!(lost.cluster(), None);
        lost.heard("c2", &batch(6), 7);
        let id = "grid".to_owned();
        let member = "c2".to_owned();
        assert_eq!(
            lost.cluster(),
            Some(Cluster {
                id,
                member,
                peer_address: String::new()
            })
        );
    }
}
