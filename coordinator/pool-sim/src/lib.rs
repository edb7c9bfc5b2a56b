//! Forecasts for a known set of jobs on a pool: how long they would have waited, and what the machines would have cost.
//!
//! A [`Trace`] of jobs is played on the coordinator's own core with simulated time, machines and workers. So the pool decides here
//! as it does in a grid. The same machines are played under AWS's target tracking too, and once as if all of them were always there.
//!
//! *Invariant*: the same trace, terms and seed give the same outcome; no clock, no file and no hash order is used.

// The crate is pure; `clippy.toml` lists what that rules out.
#![cfg_attr(
    not(test),
    warn(
        clippy::disallowed_macros,
        clippy::disallowed_methods,
        clippy::disallowed_types
    )
)]

mod faults;
mod leader;
mod machine;
mod outcome;
mod random;
mod storm;
mod terms;
mod trace;
mod tracking;
mod world;

pub use outcome::{Moment, Outcome};
pub use storm::{Storm, storm};
pub use terms::{Policy, PoolTerms, Terms};
pub use trace::{COLUMNS, Job, MOST_JOBS, Malformed, Trace};
pub use world::{Stuck, play, play_observed};
