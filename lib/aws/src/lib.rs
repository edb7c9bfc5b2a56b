//! Access to AWS for all of Millgrid's programs: S3 clients ([`connect`]), proofs of AWS identity ([`prove_caller`]),
//! and signed requests for secrets ([`ask_parameter`]) and to other services ([`Service`]).

#![deny(missing_docs)]

pub mod caller;
pub mod direct;

mod client;
mod parameter;
mod role;
mod service;
mod trouble;

pub use caller::{CallerProof, NotProven, prove_caller};
pub use client::{Access, connect, load, network};
pub use parameter::ask_parameter;
pub use role::{NotAssumed, Role};
pub use service::{Service, SignedRequest};
pub use trouble::root_cause;
