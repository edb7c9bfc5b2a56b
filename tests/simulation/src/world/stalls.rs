//! Stall limits: some processes write all the time, and the others never do. Only silent ones may be stopped, and a
//! node only if no node of its attempt writes.

use worker_core::{Input, Key};

use super::{World, workers::SOCKET_US};

/// The stall limit of the jobs that have one. Many processes run for longer.
pub(super) const LIMIT: proto::Duration = proto::Duration {
    seconds: 1,
    nanos: 0,
};

impl World {
    /// Shows an agent the length of the logs that it watches. Its next tick carries out the effects.
    pub(super) fn sample_output(&mut self, worker: usize) {
        let Some(agent) = &self.workers[worker].agent else {
            return;
        };

        let now_us = self.now_us;
        let with_length = |key: Key| (key, if keeps_writing(key) { now_us } else { 0 });
        let watched = agent.watched_for_stalls();
        let lengths = watched.into_iter().map(with_length).collect();
        self.workers[worker].tell(Input::OutputSampled { lengths }, now_us);
    }

    /// Checks an agent's verdict that an attempt has stalled, and lets the stop go on.
    pub(super) fn describe_stall(&mut self, worker: usize, key: Key) {
        let is_node = self.oracle.nodes(key.job) > 0;
        let is_peer = |other: &Key| is_node && other.job == key.job && other.attempt == key.attempt;

        let running = self.workers.iter().flat_map(|one| one.processes.keys());
        let writer = running
            .copied()
            .filter(|other| *other == key || is_peer(other))
            .find(|other| keeps_writing(*other));
        if let Some(writer) = writer {
            let detail = format!("{key} was stopped as stalled while {writer} wrote output");
            self.oracle.violated("stall", detail);
        }

        self.count("stalled task");
        self.tell_after(SOCKET_US, worker, Input::StallDescribed { key });
    }
}

/// One process in three writes.
fn keeps_writing(key: Key) -> bool {
    (key.job + u64::from(key.ordinal) + u64::from(key.attempt)).is_multiple_of(3)
}
