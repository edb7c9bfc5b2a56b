//! The results of an entry: an outcome or a rejection for each command, and the events for all who watch.

use std::sync::Arc;

use bytes::Bytes;
use proto::{
    internal::{DefinitionId, OrdinalRange, Refusal},
    v1::{AttemptKey, Cause, RoleBinding, SecretGrant},
};

use crate::{Rejection, ScheduleOutcome, submission::requests::Note};

/// The verdict on one item of a session's report.
pub use proto::v1::acknowledged::Outcome as Verdict;

/// The result of [`crate::State::apply`] for one entry.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Applied {
    /// One result for each command, in order.
    pub outcomes: Vec<Result<Outcome, Rejection>>,
    /// The events, in order. `JobChanged` comes last, once for each job, by number.
    pub events: Vec<Event>,
}

/// The answer to a command that was accepted, or to a repeat of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// Jobs `first`, `first + 1`, ... were accepted.
    Jobs {
        /// The first job's id.
        first: u64,
        /// The number of jobs.
        count: u32,
        /// Whether this request had been accepted before.
        duplicate: bool,
    },
    /// A blob of this BLAKE3 hash is stored.
    Blob([u8; 32]),
    /// Tasks of a job were cancelled or asked to stop.
    Cancelled {
        /// The job's id.
        job: u64,
        /// The number of tasks that this request stopped.
        count: u32,
        /// The reason why the request stopped no task, or not all.
        note: Note,
    },
    /// This job was retried, held, released, changed or removed.
    Job(u64),
    /// A session was opened.
    Session(u64),
    /// A report was applied, or was ignored because of a gap in its sequence numbers.
    Reported {
        /// Highest sequence that was ever applied for this session.
        applied_sequence: u64,
        /// The report began above the next number: nothing of it was applied.
        gap: bool,
        /// Items of this report that were not simply accepted for the first time, by sequence.
        verdicts: Vec<(u64, Verdict)>,
    },
    /// This worker was drained, cordoned or uncordoned.
    Worker(String),
    /// A queue was made, changed or deleted.
    Queue(String),
    /// The half-life of fair-share usage was set to this many milliseconds.
    FairShare(u64),
    /// The retention of ended jobs was set.
    History,
    /// Jobs of a stream were decided, or had been before.
    Streamed {
        /// Highest number that was ever decided in this stream.
        last: u64,
        /// Whether every job of the message is decided. If not, the message left a gap in the sequence, or the client
        /// must acknowledge answers first.
        whole: bool,
        /// The answers to the numbers that were asked, in their order.
        decided: Vec<StreamDecision>,
    },
    /// A license was set.
    License(String),
    /// The token with this id was created, revoked or used.
    Token(String),
    /// A role was given or taken away.
    Role(RoleBinding),
    /// This subject was revoked, or its revocation was lifted.
    Revocation(String),
    /// A pool was made, changed or deleted.
    Pool(String),
    /// A budget was set or deleted.
    Budget(String),
    /// A revision of a job definition was registered, deregistered, shared or made private.
    Definition(DefinitionId),
    /// A schedule was set, paused, resumed, backfilled, deleted or fired.
    Schedule(ScheduleOutcome),
    /// A secret was granted to somebody, or taken back.
    Secret(SecretGrant),
    /// The number of items that took effect (grants, publications, timers, ...); stale items were skipped.
    Count(u32),
    /// The command has no result.
    Nothing,
}

/// Answers to jobs of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StreamDecision {
    /// `count` jobs from this number on became `job`, `job + 1`, ...
    Jobs {
        /// The first job's sequence number in the stream.
        first: u64,
        /// The number of jobs.
        count: u32,
        /// The first job's id.
        job: u64,
    },
    /// A job was refused.
    Refused {
        /// The job's sequence number in the stream.
        sequence: u64,
        /// The reason why the job was refused.
        refusal: Arc<Refusal>,
    },
}

/// A change of the state. Its canonical bytes go into the digest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A job's state, counts or other fields changed. Emitted at most once per job and entry.
    JobChanged {
        /// The job's number.
        job: u64,
    },
    /// Tasks in this range may have changed.
    TasksChanged {
        /// The job's id.
        job: u64,
        /// The tasks' ordinals.
        tasks: OrdinalRange,
    },
    /// A session got the lease of a new attempt.
    Granted {
        /// The session that holds the lease.
        session: u64,
        /// The attempt.
        key: AttemptKey,
        /// Whether the lease holds no capacity yet: to be started when there is room.
        ahead: bool,
        /// The attempt's resources, if they differ from the job's first choice.
        resources: Option<proto::v1::Resources>,
    },
    /// All nodes of a multi-node job are ready, so a session is to start its node.
    NodeStarts {
        /// The session that holds the lease.
        session: u64,
        /// The attempt.
        key: AttemptKey,
    },
    /// The process of an attempt is known to run.
    AttemptStarted {
        /// The session that runs the attempt.
        session: u64,
        /// The attempt.
        key: AttemptKey,
    },
    /// The process of an attempt has succeeded, and its capacity is free while its outputs are uploaded.
    AttemptExited {
        /// The session that holds the attempt.
        session: u64,
        /// The attempt.
        key: AttemptKey,
    },
    /// An attempt was given back unstarted.
    AttemptReturned {
        /// The session that returned the attempt.
        session: u64,
        /// The attempt.
        key: AttemptKey,
    },
    /// The lease of an attempt is over.
    AttemptEnded {
        /// The session that held the lease.
        session: u64,
        /// The attempt.
        key: AttemptKey,
        /// The cause of the attempt's end.
        cause: Cause,
        /// The exit code, meaningful when the cause is an exit code.
        exit_code: i32,
        /// The signal, meaningful when the cause is a signal.
        signal: i32,
        /// The consequence of an attempt's end for its task.
        end: End,
    },
    /// The time limit of a job's attempts changed. It counts from an attempt's start, also for running attempts.
    TimeLimitChanged {
        /// The job's id.
        job: u64,
        /// The limit in milliseconds; 0: no limit.
        time_limit_ms: u64,
    },
    /// A session is asked to stop an attempt.
    KillAsked {
        /// The session that holds the lease.
        session: u64,
        /// The attempt.
        key: AttemptKey,
        /// The cause to record for the end of the stopped attempt.
        cause: Cause,
    },
    /// A session is to complete the uploads of an attempt.
    PublicationAssigned {
        /// The session that must complete the uploads.
        session: u64,
        /// The attempt.
        key: AttemptKey,
    },
    /// An attempt's outputs were published, so its task succeeded.
    Published {
        /// The session that completed the uploads.
        session: u64,
        /// The attempt.
        key: AttemptKey,
    },
    /// A worker joined.
    SessionOpened {
        /// The new session.
        session: u64,
        /// The worker's name.
        worker: String,
    },
    /// A session's silence was noted or its note cleared, or it is to drain.
    SessionChanged {
        /// The session's id.
        session: u64,
        /// The worker has been silent for half the session's timeout.
        silent: bool,
        /// The session gets no new tasks.
        draining: bool,
    },
    /// A session ended, and with it all its leases.
    SessionEnded {
        /// The session's id.
        session: u64,
        /// The worker's name.
        worker: String,
        /// The reason why the session ended.
        reason: SessionEnd,
    },
    /// A blob was stored.
    BlobStored {
        /// The blob's BLAKE3.
        hash: [u8; 32],
    },
    /// A blob that no job refers to was dropped.
    BlobForgotten {
        /// The blob's BLAKE3.
        hash: [u8; 32],
    },
    /// A segment of the history was written.
    SegmentCut {
        /// The segment's number, from 1.
        number: u32,
        /// The BLAKE3 of `data`, which goes into the digest in its place.
        checksum: [u8; 32],
        /// The segment's bytes.
        data: Bytes,
    },
}

/// The reason why a session ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SessionEnd {
    /// The session was ended for the given reason, usually because it wasn't renewed in time.
    Expired(String),
    /// A worker of the same name joined anew, as this session.
    Replaced(u64),
}

impl std::fmt::Display for SessionEnd {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Expired(reason) if reason.is_empty() => write!(f, "the session expired"),
            Self::Expired(reason) => write!(f, "the session expired: {reason}"),
            Self::Replaced(by) => write!(f, "the worker joined anew as session {by}"),
        }
    }
}

/// The consequence of an attempt's end for its task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The task succeeded.
    Succeeded,
    /// The task succeeds once its outputs are published.
    Publishing,
    /// The task failed, and is not retried.
    Failed,
    /// The task was cancelled.
    Cancelled,
    /// The task is queued again, from this log time on.
    Retried {
        /// Milliseconds of log time.
        not_before_ms: u64,
    },
}
