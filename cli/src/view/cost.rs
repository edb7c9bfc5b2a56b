//! What several jobs cost together.

use proto::v1;
use serde::Serialize;

use super::{Row, money, or_dash};

/// The jobs of one owner, of one queue, or with one value of a label.
#[derive(Debug, Default, Serialize)]
pub struct Sum {
    /// Null for jobs without the label.
    name: Option<String>,
    cost: Option<f64>,
    jobs: u64,
    /// Jobs that ran on machines with a price.
    priced_jobs: u64,
    /// The exact cost, in billionths.
    #[serde(skip)]
    pub nanos: u64,
}

impl Sum {
    /// A sum of no jobs.
    pub fn new(name: Option<String>) -> Self {
        Self { name, ..Self::default() }
    }

    /// Counts a job.
    pub fn add(&mut self, job: &v1::Job) {
        self.jobs += 1;
        if let Some(nanos) = job.cost_nanos {
            self.priced_jobs += 1;
            self.nanos = self.nanos.saturating_add(nanos);
            self.cost = Some(self.nanos as f64 / 1e9);
        }
    }
}

impl Row for Sum {
    fn headers(_wide: bool) -> Vec<&'static str> {
        vec!["NAME", "COST", "JOBS", "PRICED"]
    }

    fn cells(&self, _wide: bool) -> Vec<String> {
        vec![self.id(), or_dash(self.cost.map(money)), self.jobs.to_string(), self.priced_jobs.to_string()]
    }

    fn columns() -> &'static [&'static str] {
        &["name", "cost", "jobs", "priced_jobs"]
    }

    fn id(&self) -> String {
        or_dash(self.name.as_ref())
    }
}
