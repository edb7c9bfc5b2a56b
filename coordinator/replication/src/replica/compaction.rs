//! Decides how much of the log to drop once a snapshot is stored.

use proto::internal::SnapshotMetadata;

use super::Replica;
use crate::{Compaction, Trailing};

/// For an active follower that lags, the log keeps up to this many times the trailing bytes.
const LAGGING_FOLLOWER_FACTOR: u64 = 4;

impl Replica {
    /// Adopts a snapshot of this member's own state, compacts the log in memory, and asks for the same on the disk.
    pub(super) fn snapshot_stored(&mut self, metadata: SnapshotMetadata) {
        let is_newest = metadata.index > self.node.store().snapshot_index();
        let is_applied = metadata.index <= self.applied_index;
        if !is_newest || !is_applied {
            return;
        }

        let base_index = self.compaction_base(metadata.index);
        let storage = self.node.mut_store();
        storage.set_snapshot(metadata.clone());
        storage.compact(base_index);

        let base = storage.base();
        self.outputs.compact = Some(Compaction {
            snapshot: metadata,
            base_index: base.index,
            base_term: base.term,
        });
    }

    /// The last entry to compact. The trailing entries stay, and so do entries that raft-rs doesn't count as applied.
    /// Within a limit, a leader also keeps the entries that an active follower still needs.
    fn compaction_base(&self, snapshot_index: u64) -> u64 {
        let storage = self.node.store();
        let mut base_index = storage.trailing_base(snapshot_index, self.trailing);

        if let Some(matched_index) = self.slowest_follower_index() {
            let limit = Trailing {
                entries: u64::MAX,
                bytes: self.trailing.bytes.saturating_mul(LAGGING_FOLLOWER_FACTOR),
            };
            let lowest_base = storage.trailing_base(snapshot_index, limit);
            let base_for_follower = matched_index.max(lowest_base);
            base_index = base_index.min(base_for_follower);
        }

        base_index.min(self.node.raft.raft_log.applied)
    }

    /// The last entry that every active follower has; `None` if this replica doesn't lead, or no follower is active.
    fn slowest_follower_index(&self) -> Option<u64> {
        if !self.leading() {
            return None;
        }

        let progress_by_id = self.node.raft.prs().iter();
        progress_by_id
            .filter(|(id, progress)| **id != self.id && progress.recent_active)
            .map(|(_, progress)| progress.matched)
            .min()
    }
}
