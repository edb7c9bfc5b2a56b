//! The failures that stop a replica, most of them of its disk.

use std::{io, path::PathBuf};

/// The reason why a replica can't start or go on. [`ReplicaError::exit_code`] says how the process ends.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    /// A file can't be read or written.
    #[error("can't {doing} {}: {source}", path.display())]
    Io {
        /// The failed operation, as a verb.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// An fsync failed. Data written before may be lost though later reads show it, so nothing may be built on this
    /// disk again under the same identity.
    #[error("can't sync {}: {source}; this disk must not be used again as this member", path.display())]
    Sync {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// An fsync failed when this directory was last in use, or it turned out to be an old copy.
    #[error(
        "{} must not be used again: it may hold less than this member promised, since an fsync on this disk failed \
         before or it is an old copy; the other members go on without it, and its replacement needs an empty \
         directory",
        path.display()
    )]
    Condemned {
        /// The data directory.
        path: PathBuf,
    },
    /// The directory's member was removed from its cluster, or replaced.
    #[error("{} belongs to a coordinator that was removed or replaced; to rejoin, empty this directory", path.display())]
    Removed {
        /// The data directory.
        path: PathBuf,
    },
    /// An earlier write or sync failed, so the log refuses all further writes.
    #[error("the log at {} failed earlier and accepts no more writes", path.display())]
    Poisoned {
        /// The log's directory.
        path: PathBuf,
    },
    /// Bytes that were on the disk once are damaged.
    #[error("{} is corrupt at byte {offset}: {reason}; replace this member, don't repair the file", path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// The position in the file, in bytes.
        offset: u64,
        /// A description of the damage.
        reason: &'static str,
    },
    /// Files that are intact contradict each other.
    #[error("the disk contradicts itself: {reason} ({left} against {right}); replace this member")]
    Contradiction {
        /// The contradiction, in words.
        reason: &'static str,
        /// The first of the two conflicting values.
        left: u64,
        /// The second conflicting value.
        right: u64,
    },
    /// The data directory belongs to a member whose log is gone. Starting it empty would forget votes and
    /// acknowledged entries.
    #[error(
        "{} belongs to a bootstrapped member but has no log: its disk was wiped; restore all of it if it was only moved, \
         else leave this member stopped: the others go on without it",
        path.display()
    )]
    Wiped {
        /// The data directory.
        path: PathBuf,
    },
    /// The data directory has a log or a bootstrap record, but no identity file.
    #[error("{} holds a log but no identity; restore the file `identity`", path.display())]
    IdentityMissing {
        /// The data directory.
        path: PathBuf,
    },
    /// The data directory belongs to a member of another name.
    #[error("{} belongs to `{found}`, not to `{wanted}`", path.display())]
    IdentityDiffers {
        /// The file.
        path: PathBuf,
        /// The name in the identity file.
        found: String,
        /// The name that was configured.
        wanted: String,
    },
    /// The member has not been bootstrapped yet.
    #[error("{} isn't bootstrapped", path.display())]
    NotBootstrapped {
        /// The data directory.
        path: PathBuf,
    },
    /// The directory was already bootstrapped with other members.
    #[error("{} is already bootstrapped as cluster `{cluster_id}` with other members", path.display())]
    BootstrapDiffers {
        /// The data directory.
        path: PathBuf,
        /// The cluster that the directory belongs to.
        cluster_id: String,
    },
    /// A bootstrap request is invalid.
    #[error("bootstrap: {field} {reason}")]
    BootstrapInvalid {
        /// The field of the request.
        field: &'static str,
        /// The problem with the field.
        reason: &'static str,
    },
    /// Another process has the directory open.
    #[error("{} is in use by another process", path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// A snapshot that was received isn't the one that was announced.
    #[error("received snapshot {index} is damaged: {reason}")]
    SnapshotDamaged {
        /// The snapshot's index.
        index: u64,
        /// A description of the damage.
        reason: &'static str,
    },
    /// A snapshot that is asked for isn't there.
    #[error("there is no snapshot at index {index}")]
    SnapshotMissing {
        /// The snapshot's index.
        index: u64,
    },
    /// The consensus library refused what the disk holds.
    #[error("the consensus library refuses to start: {source}")]
    Consensus {
        /// The library's error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

impl ReplicaError {
    /// The process's exit code for this failure: 70 after a failed sync, now or earlier (the process must not be
    /// restarted), 71 when the disk is damaged, 73 for a removed member, else 1.
    pub fn exit_code(&self) -> u8 {
        match self {
            ReplicaError::Sync { .. }
            | ReplicaError::Condemned { .. }
            | ReplicaError::Poisoned { .. } => 70,
            ReplicaError::Removed { .. } => 73,
            ReplicaError::Corrupt { .. }
            | ReplicaError::Contradiction { .. }
            | ReplicaError::Wiped { .. }
            | ReplicaError::IdentityMissing { .. }
            | ReplicaError::Consensus { .. } => 71,
            ReplicaError::Io { .. }
            | ReplicaError::IdentityDiffers { .. }
            | ReplicaError::NotBootstrapped { .. }
            | ReplicaError::BootstrapDiffers { .. }
            | ReplicaError::BootstrapInvalid { .. }
            | ReplicaError::InUse { .. }
            | ReplicaError::SnapshotDamaged { .. }
            | ReplicaError::SnapshotMissing { .. } => 1,
        }
    }
}

/// A [`ReplicaError::Corrupt`] for the byte at `offset` of a file.
pub(crate) fn corrupt(path: PathBuf, offset: u64, reason: &'static str) -> ReplicaError {
    ReplicaError::Corrupt {
        path,
        offset,
        reason,
    }
}

/// A [`ReplicaError::Contradiction`] between the values `left` and `right`.
pub(crate) fn contradiction(reason: &'static str, left: u64, right: u64) -> ReplicaError {
    ReplicaError::Contradiction {
        reason,
        left,
        right,
    }
}
