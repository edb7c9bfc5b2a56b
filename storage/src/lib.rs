//! Where AWS is, and as whom to speak to it: S3, found in one way by all of Millgrid's programs ([`connect`]), and a
//! proof of who they are to AWS ([`prove_caller`]), with which they ask for secrets ([`ask_parameter`]) and other services
//! ([`Service`]), too.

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
