//! The worker as a process, with a coordinator of the tests' own. One program: each would take as long to compile.

#![allow(clippy::unwrap_used)]

#[path = "agent/grid.rs"]
mod grid;
#[path = "agent/reruns.rs"]
mod reruns;
#[path = "agent/secrets.rs"]
mod secrets;
#[path = "agent/staging.rs"]
mod staging;
#[path = "agent/task_proxy.rs"]
mod task_proxy;
#[path = "agent/tasks.rs"]
mod tasks;
#[path = "agent/users.rs"]
mod users;
