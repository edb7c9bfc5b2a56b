//! The worker as a process, with a coordinator of the tests' own. One program: each would take as long to compile.

#![allow(clippy::unwrap_used)]

#[path = "agent/grid.rs"]
mod grid;
#[path = "agent/inside.rs"]
mod inside;
#[path = "agent/staging.rs"]
mod staging;
#[path = "agent/tasks.rs"]
mod tasks;
#[path = "agent/users.rs"]
mod users;
#[path = "agent/vault.rs"]
mod vault;
