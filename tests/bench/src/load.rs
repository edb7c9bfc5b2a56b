//! The load program: clients and simulated workers, over the same gRPC and the same certificates as real ones.

pub mod authority;
pub mod check;
pub mod clients;
pub mod connection;
pub mod disk;
mod fleet;
mod grid;
mod metrics;
pub mod process;
pub mod s3;
mod worker;

pub use clients::Jobs;
pub use fleet::{Fleet, Snapshot};
pub use grid::{Loaded, carry, carry_within};
