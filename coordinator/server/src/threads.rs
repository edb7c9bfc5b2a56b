//! The dedicated threads, which must never wait for the network: log, core, snapshots, digests, the calendar and the
//! history. The replica is a task on the threads that connect the coordinators.

pub(crate) mod activity;
pub mod calendar;
pub mod core;
pub mod digests;
pub mod history;
pub(crate) mod inbox;
pub mod log;
mod pauses;
pub(crate) mod poison_requests;
pub mod queue;
pub mod replica;
pub mod snapshots;
pub mod watchdog;

use std::thread::{Builder, JoinHandle};

/// The nice increment of background threads.
const BACKGROUND: i32 = 10;

/// Starts a thread under a name that debuggers show.
fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> std::io::Result<JoinHandle<()>> {
    Builder::new()
        .name(name.to_owned())
        .spawn(Box::new(body) as Box<dyn FnOnce() + Send>)
}

/// Starts a named thread with a lower scheduling priority.
fn spawn_in_background(
    name: &str,
    body: impl FnOnce() + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    spawn(name, || {
        // On Linux `nice` affects only the calling thread. If it fails, the thread runs at normal priority.
        let _ = rustix::process::nice(BACKGROUND);
        body();
    })
}
