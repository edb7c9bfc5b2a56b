//! A coordinator's decision logic, without I/O.
//!
//! A [`Core`] owns the replicated [`scheduler::State`] of one coordinator. It is fed with committed entries, calls of
//! clients and workers, and the passing of time ([`Input`]); it answers with what its surroundings must do
//! ([`Effect`]). All decisions during a fault are made here, so that the simulator runs it and not a copy.
//!
//! *Invariant*: no clock, no thread, no socket, no randomness: the same inputs at the same times give the same outputs.
//!
//! *Invariant*: state changes by committed entries alone; everything else here is soft and dies with leadership.

mod access;
mod answers;
mod audit;
mod calls;
mod certified;
mod execs;
mod fleet;
pub mod folders;
mod grants;
mod history;
mod holdings;
mod inputs;
mod jobs;
pub mod limits;
mod locality;
mod logs;
mod marks;
mod messages;
mod note_budget;
mod observer;
mod operations;
mod outbox;
mod paces;
mod planning;
mod pools;
mod progress;
mod proposals;
mod queries;
mod reads;
pub mod refusal;
mod replay;
mod reuse;
mod rights;
mod rows;
mod sessions;
mod settings;
mod snapshots;
mod staging;
mod streams;
mod submission;
mod task_calls;
mod untaken;
mod wall;
mod watches;

mod core;

pub use calls::share;
pub use core::{Core, allows, answered_anywhere, roles_of};
pub use fleet::{FLEET_CALL_MS, FleetDone, FleetOrder, FleetTask, PoolMetrics};
pub use messages::{Audited, CallId, Effect, Figures, Input};
pub use observer::Work;
pub use replay::replay;
pub use settings::Settings;
