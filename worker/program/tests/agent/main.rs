//! The worker as a process, with a coordinator of the tests' own. One program: each would take as long to compile.

#![allow(clippy::unwrap_used)]

mod configuration;
mod grid;
mod reruns;
mod secrets;
mod staging;
mod task_proxy;
mod tasks;
mod users;
