//! The configuration of the coordinator and the worker: a TOML file, environment variables and flags.
//!
//! *Invariant*: an error names the key and the place that sets it. It never quotes a string of the wrong type or a line of
//! the file, because either may be a secret.

#![deny(missing_docs)]

mod error;
pub mod list;
pub mod log;
pub mod release;
mod sources;

pub use error::{ConfigError, Origin};
pub use sources::{Sources, from_toml};

#[cfg(test)]
mod tests;
