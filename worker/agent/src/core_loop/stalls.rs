//! The agent's part in stall limits: it samples the length of logs, and has the keeper describe and stop a stalled task.

use std::time::Duration;

use tokio::{task, time::timeout};
use worker_core::{Input, Key};
use worker_keeper::{
    exec,
    protocol::{Stop, StopStalled, from_agent::Message as ToKeeper},
};

use super::Agent;
use crate::{
    event::Event,
    files, keeper,
    layout::{STDERR, STDOUT},
};

/// The longest that a stop waits for the description, since `/proc` can block on a process that hangs in the kernel.
const DESCRIPTION_TIMEOUT: Duration = Duration::from_secs(5);

impl Agent {
    /// Tells the core how much the attempts with a stall limit have written.
    pub(super) fn sample_output(&mut self) {
        let with_length = |key: Key| {
            let directory = self.spools.directory(key);
            let length = |name: &str| files::length(&directory.join(name)).unwrap_or(0);
            (key, length(STDOUT).saturating_add(length(STDERR)))
        };

        let watched = self.core.watched_for_stalls();
        let lengths = watched.into_iter().map(with_length).collect();
        self.step(Input::OutputSampled { lengths });
    }

    pub(super) fn describe_stall(&self, key: Key, reason: String) {
        tracing::info!(attempt = %key, "stalled: {reason}");
        let state_dir = self.config.state_dir.clone();
        let events = self.events.clone();

        self.staging.spawn(async move {
            let describe = move || exec::describe_stall(&state_dir, keeper::key(key), reason);
            let described = timeout(DESCRIPTION_TIMEOUT, task::spawn_blocking(describe)).await;
            if !matches!(described, Ok(Ok(Ok(())))) {
                tracing::warn!(attempt = %key, "can't describe its processes: {described:?}");
            }

            // The channel is closed only when this process is exiting.
            let _ = events.send(Event::Input(Input::StallDescribed { key }));
        });
    }

    pub(super) fn stop_stalled(&mut self, key: Key) {
        let key = Some(keeper::key(key));
        self.tell_keeper(ToKeeper::StopStalled(StopStalled { key }));

        // A keeper of an older release obeys only this order. A current one keeps the first reason.
        self.tell_keeper(ToKeeper::Stop(Stop {
            key,
            immediately: false,
        }));
    }
}
