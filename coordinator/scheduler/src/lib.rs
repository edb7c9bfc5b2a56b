//! The rules of the grid: jobs, tasks, attempts, queues, sessions and leases as a pure state machine.
//!
//! [`State::apply`] is the only way to change anything; it is given the entries of a replicated log, in order,
//! and makes the same of them on every replica. [`plan`] is what the leader alone runs: it reads a state and
//! proposes grants, which are commands like any other, checked again when they are applied.
//!
//! *Invariant*: no clock, no thread, no randomness, no I/O, no iteration over a hash table, and no floating
//! point in `apply`. *Invariant*: what is derived (module `indexes`) decides nothing, and isn't in a snapshot.
//!
//! In reading order: `limits`, `outcome`, `ask`, `job` (the record of a job and of its tasks), `session`, `queue`, `state`,
//! `apply` (a file per command), `plan`, `explain`, `view`, `history`, `memory`, `access`, `rules`, `check`, `snapshot`.

mod access;
mod apply;
mod blobs;
mod budgets;
mod check;
mod definitions;
mod digest;
mod explain;
mod gangs;
mod history;
mod indexes;
mod job;
mod licenses;
mod memory;
mod outbox;
mod outcome;
mod owners;
mod plan;
mod pools;
mod preemption;
mod queue;
mod quotas;
mod rejection;
mod requests;
mod requirements;
mod reservations;
mod rules;
mod schedules;
mod session;
mod shape;
mod snapshot;
mod state;
mod streams;
mod usage;
mod view;

pub use access::{Revocations, TOKEN, Visibility, token_id, token_identity};
pub use apply::{HighestIds, Interrupted, SLOT_AHEAD_MS, check_schedule_name, name_of, request_of};
pub use check::Violation;
pub use explain::Pool;
pub use history::{Archive, Detail, Segment, Segments};
pub use job::Tombstone;
pub use memory::Memory;
pub use outbox::{Notice, Outbox, UnsentEnd};
pub use outcome::{Applied, End, Event, Outcome, SessionEnd, StreamDecision, Verdict};
pub use owners::{Holdings, share};
pub use plan::{
    Cursor, Deferred, Demand, GangDemand, Holders, Locality, Offer, Plan, Purchase, Supply,
    WantedLaunch, plan, plan_near, plan_with,
};
pub use pools::{Clearing, GroupTerms, Launch, MachineView, PoolTerms, Shortage};
pub use proto::limits;
pub use rejection::{Code, Rejection};
pub use requests::Note;
pub use requirements::QUEUE_LABEL;
use reservations::GangReservation;
pub use rules::{Feature, NEWEST_RULES, OLDEST_RULES};
pub use schedules::ScheduleOutcome;
pub use snapshot::SnapshotError;
pub use state::State;
pub use view::{
    Backlog, Grouping, Instruction, JobFilter, JobSubmissionView, JobVersion, LogLocation, Page,
    SessionView, TimelineQuery, Totals,
};
