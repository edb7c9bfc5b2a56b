//! The result of simulating a pool.

use std::time::Duration;

use forecast::Outcome;
use serde::Serialize;

use super::{Row, or_dash};
use crate::grammar::duration;

/// What came of a trace under one policy.
#[derive(Debug, Serialize)]
pub struct Forecast {
    policy: &'static str,
    tasks: usize,
    mean_wait_seconds: f64,
    p95_wait_seconds: f64,
    max_wait_seconds: f64,
    machine_hours: f64,
    cost: Option<f64>,
    most_machines: u32,
    started_machines: u32,
    lost_attempts: u64,
}

impl Forecast {
    /// With what a machine costs in an hour.
    pub fn new(policy: &'static str, outcome: &Outcome, price: Option<f64>) -> Self {
        Self {
            policy,
            tasks: outcome.waits_ms.len(),
            mean_wait_seconds: outcome.mean_wait_seconds(),
            p95_wait_seconds: outcome.wait_seconds(950),
            max_wait_seconds: outcome.wait_seconds(1_000),
            machine_hours: outcome.machine_hours(),
            cost: price.map(|price| price * outcome.machine_hours()),
            most_machines: outcome.most,
            started_machines: outcome.machines,
            lost_attempts: outcome.lost,
        }
    }
}

impl Row for Forecast {
    fn headers(wide: bool) -> Vec<&'static str> {
        let all =
            ["POLICY", "MEAN WAIT", "95% WAIT", "MACHINE HOURS", "COST", "MACHINES", "LONGEST WAIT", "STARTED", "LOST"];
        all[..if wide { all.len() } else { 6 }].to_vec()
    }

    fn cells(&self, wide: bool) -> Vec<String> {
        let span = |seconds: f64| duration::short(Duration::from_secs_f64(seconds.round()));
        let mut cells = vec![
            self.policy.to_owned(),
            span(self.mean_wait_seconds),
            span(self.p95_wait_seconds),
            format!("{:.1}", self.machine_hours),
            or_dash(self.cost.map(|cost| format!("{cost:.2}"))),
            self.most_machines.to_string(),
        ];
        if wide {
            let more = [self.started_machines.to_string(), self.lost_attempts.to_string()];
            cells.extend(std::iter::once(span(self.max_wait_seconds)).chain(more));
        }
        cells
    }

    fn columns() -> &'static [&'static str] {
        &[
            "policy",
            "tasks",
            "mean_wait_seconds",
            "p95_wait_seconds",
            "max_wait_seconds",
            "machine_hours",
            "cost",
            "most_machines",
            "started_machines",
            "lost_attempts",
        ]
    }

    fn id(&self) -> String {
        self.policy.to_owned()
    }
}
