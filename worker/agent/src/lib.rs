//! The agent of one worker: sessions, staging and logs around its core. The crate `worker-program` makes a process of it.

#![deny(missing_docs)]

pub mod config;
pub mod files;
pub mod machine;

mod background;
mod blobs;
mod cloudwatch;
mod connection;
mod core_loop;
mod disks;
mod exec;
mod fork_server;
mod image;
mod inside;
mod job_outputs;
mod keeper;
mod launch;
mod prepare;
mod record;
mod removal;
mod reuse;
mod room;
mod sandbox;
mod saver;
mod spools;
mod spot;
mod stage;
mod staging;
mod standing;
mod state_dir;
mod stream;
mod sweeper;
mod users;
mod vault;

use anyhow::Context;
use futures::future::BoxFuture;
use tokio::signal::unix::{SignalKind, signal};

use config::Config;
pub use image::unpack;

/// Runs the agent until a signal stops it, or it can't go on. `renewal` keeps the certificate fresh; it is started once the
/// state directory is this agent's.
pub fn serve(config: Config, renewal: BoxFuture<'static, ()>) -> anyhow::Result<()> {
    stage::memory::return_large_buffers();
    // One thread decides and carries the streams: on its way through it a short task never waits for a wake-up.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // Two threads move data; more would take cpus from the tasks.
    let staging =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).thread_name("staging").enable_all().build()?;
    let served = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        // SIGHUP is caught and discarded: a closed terminal must not end the agent.
        let _hangup = signal(SignalKind::hangup())?;
        tokio::select! {
            served = core_loop::run(config, renewal, staging.handle().clone()) => served.context("the agent can't go on"),
            _ = terminate.recv() => Ok(()),
            _ = tokio::signal::ctrl_c() => Ok(()),
        }
    });
    // Tasks and their keeper go on without an agent; uploads that are cut here begin anew with the next one.
    staging.shutdown_background();
    served
}
