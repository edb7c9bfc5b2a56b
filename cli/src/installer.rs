//! `millgrid aws`, which installs a grid in an AWS account. `docs/design/aws-up.md` gives the reasons.

mod account;
mod certificates;
mod commands;
mod connection;
mod console;
mod cost;
mod embedded;
mod groups;
mod parameters;
mod programs;
mod quotas;
mod release;
mod rollout;
mod settings;
mod state;
mod terraform;
mod wait;

pub use self::{
    certificates::renew_admin,
    commands::{Verb, run},
};

/// The names of a grid's coordinators.
const COORDINATORS: [&str; 3] = ["c1", "c2", "c3"];
