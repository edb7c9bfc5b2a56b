//! The workers that have left lately and may be restarting. A job that only they can run is waiting, not infeasible.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use scheduler::{AbsentWorker, State};

/// The time for which a worker is expected back after its session's end. It covers a reboot.
const EXPECTED_MS: u64 = 600_000;
/// The most workers that are remembered.
const MAX_WORKERS: usize = 1_000;

/// The leader's memory of ended sessions. Times are local.
#[derive(Debug, Default)]
pub(super) struct Departures {
    /// Oldest first.
    recent: VecDeque<Departure>,
    /// The workers that had left before this leader's term, and the time until which they are expected.
    inherited: BTreeSet<Arc<str>>,
    inherited_until_ms: u64,
    /// Until this time, workers that aren't in `recent` are expected too.
    incomplete_until_ms: u64,
}

#[derive(Debug)]
struct Departure {
    worker: AbsentWorker,
    expected_until_ms: u64,
}

impl Departures {
    /// A new leader can tell that workers have left, but not when, nor what they were like.
    pub(super) fn of_new_leader(state: &State, now_ms: u64) -> Self {
        let inherited = state.absent_worker_names(MAX_WORKERS);
        let until_ms = now_ms + EXPECTED_MS;
        let is_complete = inherited.len() < MAX_WORKERS;

        Self {
            recent: VecDeque::new(),
            inherited,
            inherited_until_ms: until_ms,
            incomplete_until_ms: if is_complete { 0 } else { until_ms },
        }
    }

    /// Remembers the worker of a session whose end is proposed.
    pub(super) fn note(&mut self, state: &State, session: u64, now_ms: u64) {
        let Some(worker) = state.absent_worker(session) else {
            return;
        };

        if self.recent.len() == MAX_WORKERS
            && let Some(oldest) = self.recent.pop_front()
        {
            self.incomplete_until_ms = self.incomplete_until_ms.max(oldest.expected_until_ms);
        }
        self.recent.push_back(Departure {
            worker,
            expected_until_ms: now_ms + EXPECTED_MS,
        });
    }

    /// The workers that are expected back; `None` if some of them are unknown.
    pub(super) fn expected(&self, state: &State, now_ms: u64) -> Option<Vec<AbsentWorker>> {
        let is_absent = |name: &Arc<str>| state.session_of(name).is_none();
        let awaits_inherited =
            now_ms < self.inherited_until_ms && self.inherited.iter().any(is_absent);
        if awaits_inherited || now_ms < self.incomplete_until_ms {
            return None;
        }

        let expected = self
            .recent
            .iter()
            .filter(|departure| now_ms < departure.expected_until_ms);
        Some(expected.map(|departure| departure.worker.clone()).collect())
    }
}
