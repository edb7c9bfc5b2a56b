//! The result of simulating a pool.

use std::time::Duration;

use cli_base::{
    grammar::duration,
    view::{Column, Row, or_dash},
};
use pool_sim::Outcome;
use serde::Serialize;

/// The result of simulating a trace under one policy.
#[derive(Debug, Serialize)]
pub struct Forecast {
    policy: String,
    tasks: usize,
    mean_wait_seconds: f64,
    p95_wait_seconds: f64,
    max_wait_seconds: f64,
    machine_hours: f64,
    cost: Option<f64>,
    most_machines: u32,
    started_machines: u32,
    lost_attempts: u64,
    evictions: u64,
    evicted_cpu_hours: f64,
}

impl Forecast {
    /// The view of an outcome.
    pub fn new(policy: &str, outcome: &Outcome) -> Self {
        Self {
            policy: policy.to_owned(),
            tasks: outcome.waits_ms.len(),
            mean_wait_seconds: outcome.mean_wait_seconds(),
            p95_wait_seconds: outcome.wait_seconds(950),
            max_wait_seconds: outcome.wait_seconds(1_000),
            machine_hours: outcome.machine_hours(),
            cost: outcome.cost,
            most_machines: outcome.most,
            started_machines: outcome.machines,
            lost_attempts: outcome.lost,
            evictions: outcome.evictions,
            evicted_cpu_hours: outcome.evicted_cpu_hours(),
        }
    }
}

impl Row for Forecast {
    const TABLE: &'static [Column<Self>] = &[
        ("POLICY", |forecast| forecast.policy.clone()),
        ("MEAN WAIT", |forecast| span(forecast.mean_wait_seconds)),
        ("95% WAIT", |forecast| span(forecast.p95_wait_seconds)),
        ("MACHINE HOURS", |forecast| {
            format!("{:.1}", forecast.machine_hours)
        }),
        ("COST", |forecast| {
            or_dash(forecast.cost.map(|cost| format!("{cost:.2}")))
        }),
        ("MACHINES", |forecast| forecast.most_machines.to_string()),
    ];
    const WIDE: &'static [Column<Self>] = &[
        ("LONGEST WAIT", |forecast| span(forecast.max_wait_seconds)),
        ("STARTED", |forecast| forecast.started_machines.to_string()),
        ("LOST", |forecast| forecast.lost_attempts.to_string()),
        ("EVICTIONS", |forecast| forecast.evictions.to_string()),
        ("EVICTED CPU HOURS", |forecast| {
            format!("{:.1}", forecast.evicted_cpu_hours)
        }),
    ];
    const CSV: &'static str = "policy tasks mean_wait_seconds p95_wait_seconds max_wait_seconds machine_hours cost \
        most_machines started_machines lost_attempts evictions evicted_cpu_hours";
}

fn span(seconds: f64) -> String {
    duration::short(Duration::from_secs_f64(seconds.round()))
}
