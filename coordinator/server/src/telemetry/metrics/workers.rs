//! The gauge of workers by state.

use std::sync::atomic::AtomicU64;

use prometheus_client::{
    metrics::{family::Family, gauge::Gauge},
    registry::Registry,
};
use scheduler::WorkerCounts;

#[derive(Default)]
pub(super) struct WorkerMetrics {
    by_state: Family<[(&'static str, String); 1], Gauge<u64, AtomicU64>>,
}

impl WorkerMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        let help =
            "At the leader: workers by `state`; a lost worker with a cordon counts as `cordoned`";
        registry.register("workers", help, metrics.by_state.clone());
        metrics
    }

    pub(super) fn update(&self, counts: &WorkerCounts) {
        for state in WorkerCounts::states() {
            let name = state.as_str_name().trim_start_matches("WORKER_STATE_");
            let labels = [("state", name.to_ascii_lowercase())];
            self.by_state.get_or_create(&labels).set(counts.of(state));
        }
    }
}
