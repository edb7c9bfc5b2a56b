//! Positions in the log.

use proto::internal::{LogEntry, PeerMessage, SnapshotMetadata};

/// The index and term of an entry, which together identify it on every member. Ordered by index first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogPosition {
    pub(crate) index: u64,
    pub(crate) term: u64,
}

impl LogPosition {
    pub(crate) fn of_entry(entry: &LogEntry) -> LogPosition {
        LogPosition {
            index: entry.index,
            term: entry.term,
        }
    }

    /// The last entry that a snapshot covers.
    pub(crate) fn of_snapshot(metadata: &SnapshotMetadata) -> LogPosition {
        LogPosition {
            index: metadata.index,
            term: metadata.term,
        }
    }

    /// The entry that precedes the entries of an append.
    pub(crate) fn before_append(append: &PeerMessage) -> LogPosition {
        LogPosition {
            index: append.index,
            term: append.log_term,
        }
    }
}
