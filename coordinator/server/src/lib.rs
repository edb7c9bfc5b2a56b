//! A coordinator process: network, disk and clock around [`coordinator_core::Core`].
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
pub mod backups;
pub mod checkpoints;
pub mod cloudwatch;
pub mod config;
pub mod ending;
pub mod events;
pub mod issuing;
pub mod member;
pub mod permissions;
pub mod private;
pub mod program;
pub mod serve;
pub mod status;
pub mod tls;

mod accounts;
mod audit;
mod balancer;
mod bucket;
mod calls;
mod channels;
mod claim;
mod clock;
mod credentials;
mod culprits;
mod disk;
mod duty;
mod fleet;
mod front;
mod health;
mod history;
mod http;
mod inbox;
mod leadership;
mod listener;
mod metrics;
mod open_calls;
mod peers;
mod permits;
mod relay;
mod reports;
mod roster;
mod routes;
mod threads;

pub use coordinator_door::identity;

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
