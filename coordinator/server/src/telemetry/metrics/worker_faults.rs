//! The gauge of workers by their kinds of faults.

use prometheus_client::{
    metrics::{family::Family, gauge::Gauge},
    registry::Registry,
};

use crate::cluster::member::Member;

pub(super) struct WorkerFaultMetrics(Family<[(&'static str, &'static str); 1], Gauge>);

impl WorkerFaultMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let family = Family::default();
        let help = "Workers with a fault of this `kind`; every coordinator counts the same workers";
        registry.register("worker_faults", help, family.clone());
        Self(family)
    }

    pub fn update(&self, member: &Member) {
        let Ok(running) = member.running() else {
            return;
        };
        let counts = running.figures().worker_faults;

        for (kind, workers) in [
            ("disk", counts.disk),
            ("command", counts.command),
            ("share", counts.share),
            ("s3", counts.s3),
            ("process", counts.process),
        ] {
            self.0.get_or_create(&[("kind", kind)]).set(workers as i64);
        }
    }
}
