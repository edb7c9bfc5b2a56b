//! The code that all parts of the command line share: errors, parsers, output, and the connection to a grid.

#![cfg_attr(test, allow(clippy::unwrap_used))]
// These macros panic at a closed pipe; `output::line` and `terminal::tell!` don't.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

pub mod connection;
pub mod default_pools;
pub mod failure;
pub mod grammar;
pub mod local;
pub mod loopback;
pub mod terminal;
pub mod tracking;
pub mod view;
