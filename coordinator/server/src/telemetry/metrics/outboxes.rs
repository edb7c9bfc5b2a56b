//! The metrics that have a `destination` label.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};
use proto::v1::Destination;
use scheduler::Backlog;

use crate::telemetry::outbox::Health;

type ByDestination<M> = Family<[(&'static str, &'static str); 1], M>;

pub(super) struct OutboxMetrics {
    pub health: [Arc<Health>; Destination::ALL.len()],
    waiting: ByDestination<Gauge<u64, AtomicU64>>,
    dropped: ByDestination<Counter>,
    failures: ByDestination<Counter>,
    abandoned: ByDestination<Counter>,
}

impl OutboxMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let waiting = Family::default();
        registry.register(
            "outbox_waiting",
            "Items that wait to be sent to a `destination`",
            waiting.clone(),
        );
        let mut counter = |name: &str, help: &str| {
            let family = ByDestination::<Counter>::default();
            registry.register(name, help, family.clone());
            family
        };
        Self {
            health: Destination::ALL.map(|destination| Arc::new(Health::new(destination))),
            waiting,
            dropped: counter(
                "outbox_dropped",
                "Items that found their outbox full, in the grid's whole life",
            ),
            failures: counter(
                "outbox_failures",
                "Tries of this coordinator to send that failed and were repeated",
            ),
            abandoned: counter(
                "outbox_abandoned",
                "Items that this coordinator gave up sending",
            ),
        }
    }

    pub fn update(&self, backlog: &Backlog) {
        for (number, health) in self.health.iter().enumerate() {
            let label = [("destination", health.destination.name())];
            self.waiting
                .get_or_create(&label)
                .set(backlog.unsent_ends[number]);
            for (family, count) in [
                (&self.dropped, backlog.dropped_ends[number]),
                (&self.failures, health.failures()),
                (&self.abandoned, health.abandoned()),
            ] {
                family
                    .get_or_create(&label)
                    .inner()
                    .store(count, Ordering::Relaxed);
            }
        }
    }
}
