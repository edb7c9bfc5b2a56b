//! Parsers for the input of unauthenticated callers: a load balancer's header, a certificate, a proof.
//!
//! *Invariant*: nothing here does I/O, so that `cargo xtask fuzz door` runs the code that ships.

pub mod id_token;
pub mod identity;
pub mod proven;
pub mod proxy;
pub mod signed;
