//! Reads: the state as the public API shows it.

mod grid;
mod jobs;
mod tasks;

pub use self::grid::Backlog;
pub(crate) use self::tasks::state_of;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use prost_types::Timestamp;
use proto::{
    internal::state_jobs,
    v1::{self, AttemptKey, Cause, IndexRange, JobState, Manifest, Resources},
};

use crate::Sight;

/// Which jobs a list shows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobFilter {
    /// Whose jobs; absent: everyone's.
    pub owner: Option<String>,
    /// Those alone that the caller may see; absent: all.
    pub sight: Option<Sight>,
    /// Ended ones too. Without it and without `states` only those that have not ended.
    pub ended: bool,
    /// Any of these; empty: no choice by state.
    pub states: Vec<JobState>,
    /// Of this queue alone; empty: all.
    pub queue: String,
    /// All must match.
    pub labels: BTreeMap<String, String>,
    /// Accepted at this time or later, milliseconds since the Unix epoch.
    pub created_after_ms: Option<i64>,
}

/// Some of the jobs that a filter shows.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Page {
    /// Newest first, without their failures.
    pub jobs: Vec<v1::Job>,
    /// Below which number the next page begins, if there may be more.
    pub next: Option<u64>,
    /// The page ends here before its time: this job is in the history, and not at hand.
    pub missing: Option<u64>,
}

/// What is needed to rebuild the full spec of a job and to grant its tasks.
#[derive(Debug, Clone, PartialEq)]
pub struct JobSubmissionView {
    /// What it is asked to be now, as changed since the submit, in the form that snapshots have.
    pub terms: state_jobs::Terms,
    /// Its indexes; a plain job has the index 0 alone.
    pub ranges: Vec<IndexRange>,
    /// What it waits, or waited, for.
    pub after: Vec<v1::Dependency>,
    /// Whether it is held now.
    pub held: bool,
}

/// A session that lives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionView {
    /// Its number, from 1.
    pub id: u64,
    /// The worker's name, as its certificate says.
    pub worker: String,
    /// Log time, milliseconds, at which it was noted as not heard of for half its time; absent: it isn't.
    pub silent_since_ms: Option<u64>,
    /// Gets nothing more: it drains, is cordoned or quarantined, or has a full disk.
    pub draining: bool,
    /// Whether it is known where it runs.
    pub on_machine: bool,
    /// Which of its disks is full, as it was noted last.
    pub full_disk: Option<Arc<str>>,
    /// Host name of another machine that asks for its name, as it was noted last.
    pub rival: Option<Arc<str>>,
    /// Highest sequence of its reports that was applied.
    pub applied_sequence: u64,
}

/// Something a session is asked to do, standing in the state.
#[derive(Debug, Clone, PartialEq)]
pub enum Instruction {
    /// It holds the lease of this attempt.
    Grant {
        /// The attempt.
        key: AttemptKey,
        /// Index of the entry that granted it.
        granted_index: u64,
        /// Whether it is to be started only when there is room.
        ahead: bool,
        /// What it gets, where that isn't what its job asks for first.
        resources: Option<Resources>,
    },
    /// It is to stop this attempt, of which it also holds the lease.
    Kill {
        /// The attempt.
        key: AttemptKey,
        /// What its end is to be reported as.
        cause: Cause,
        /// Index of the entry that asked for it.
        index: u64,
    },
    /// It is to complete the uploads of this attempt.
    Publish {
        /// The attempt.
        key: AttemptKey,
        /// What was uploaded.
        manifest: Manifest,
        /// Index of the entry that assigned it.
        index: u64,
    },
}

/// Where what an attempt wrote is found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLocation {
    /// The attempt.
    pub key: AttemptKey,
    /// The session that ran it; its logs lie under this number on S3.
    pub session: u64,
    /// The worker's name.
    pub worker: String,
    /// Which of the session's bundles; 0: objects of their own, or none.
    pub bundle: u32,
    /// Length of what it wrote, once it ended.
    pub stdout_bytes: u64,
    /// Length of what it wrote, once it ended.
    pub stderr_bytes: u64,
    /// What proves them; empty: nothing does.
    pub log_proof: Bytes,
    /// Whether its process has ended.
    pub ended: bool,
    /// Whether it ended without its worker having measured its logs, which are then not stored.
    pub lost: bool,
}

/// Milliseconds since the Unix epoch, as the API has them.
pub(crate) fn duration(ms: u64) -> prost_types::Duration {
    prost_types::Duration { seconds: (ms / 1_000) as i64, nanos: (ms % 1_000) as i32 * 1_000_000 }
}

pub(crate) fn timestamp(wall_ms: i64) -> Timestamp {
    let nanos = wall_ms.rem_euclid(1000) as i32 * 1_000_000;
    Timestamp { seconds: wall_ms.div_euclid(1000), nanos }
}
