//! Network, disk and clock around [`coordinator_core::Core`]. The crate `coordinator-program` makes a process of them.
//!
//! ```text
//!  gRPC port: front ---- own core, or one relay to the leader ----.
//!  peer port: relays of other fronts ------------------------> core thread <--> replica thread --> log thread
//!             messages of other replicas --------------------------------------^      |
//!  HTTP port: health, metrics                                snapshot thread <-----------'
//! ```
//!
//! *Invariants*: this crate moves data, and makes no decision that a fault could make wrong. Every connection has shown
//! a certificate, but for those that ask for one or for `health`, and every method stands in one table,
//! [`permissions::roles`]. No thread that consensus hangs on waits for the network or for a caller, and every queue
//! between them has a bound.

pub mod anew;
pub mod audit;
pub mod backups;
pub mod bucket;
pub mod calls;
pub mod checkpoints;
pub mod clock;
pub mod cloudwatch;
pub mod config;
pub mod ending;
pub mod events;
pub mod front;
pub mod issuing;
pub mod leadership;
pub mod listener;
pub mod member;
pub mod permissions;
pub mod permits;
pub mod routes;
pub mod serve;
pub mod status;
pub mod tls;

mod accounts;
mod background;
mod balancer;
mod channels;
mod claim;
mod culprits;
mod disk;
mod duty;
mod fleet;
mod health;
mod history;
mod http;
mod inbox;
mod metrics;
mod open_calls;
mod peers;
mod relay;
mod reports;
mod roster;
mod threads;

pub use coordinator_auth::identity;

/// Bytes as lower-case hexadecimal digits.
pub fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
