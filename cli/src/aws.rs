//! The parts of `millgrid aws`, which runs a grid in an AWS account. `docs/design/aws-up.md` gives the reasons.

pub mod account;
pub mod certificates;
pub mod connection;
pub mod console;
pub mod cost;
pub mod embedded;
pub mod groups;
pub mod parameters;
pub mod programs;
pub mod quotas;
pub mod release;
pub mod rollout;
pub mod settings;
pub mod state;
pub mod terraform;
pub mod wait;

/// The names of a grid's coordinators.
pub const COORDINATORS: [&str; 3] = ["c1", "c2", "c3"];
