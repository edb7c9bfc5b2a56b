//! Decides how much of the log to drop once a snapshot is stored.

use proto::internal::SnapshotMetadata;

use super::Replica;
use crate::{Compaction, Trailing};

impl Replica {
    pub(super) fn snapshot_stored(&mut self, metadata: SnapshotMetadata) {
        let newest = self.node.store().snapshot_index();
        if metadata.index <= newest || metadata.index > self.applied_index {
            return;
        }
        let base = self.compaction_base(metadata.index);
        let storage = self.node.mut_store();
        storage.set_snapshot(metadata.clone());
        storage.compact(base);
        let (base_index, base_term) = storage.base();
        self.outputs.compact = Some(Compaction {
            snapshot: metadata,
            base_index,
            base_term,
        });
    }

    /// The last entry to compact. The trailing entries stay, and so do entries that an active follower still needs, up
    /// to four times the trailing bytes.
    fn compaction_base(&self, snapshot: u64) -> u64 {
        let storage = self.node.store();
        let usual = storage.trailing_base(snapshot, self.trailing);
        let bytes = self.trailing.bytes.saturating_mul(4);
        let most = storage.trailing_base(
            snapshot,
            Trailing {
                entries: u64::MAX,
                bytes,
            },
        );
        let needed = self
            .node
            .raft
            .prs()
            .iter()
            .filter(|(id, progress)| **id != self.id && progress.recent_active);
        let needed = needed
            .map(|(_, progress)| progress.matched)
            .min()
            .filter(|_| self.leading());
        let base = needed.map_or(usual, |needed| usual.min(needed.max(most)));
        base.min(self.node.raft.raft_log.applied)
    }
}
