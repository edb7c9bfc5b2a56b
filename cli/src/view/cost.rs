//! The total cost of several jobs.

use proto::v1;
use serde::Serialize;

use super::{Column, Row, money, or_dash};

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
    const TABLE: &'static [Column<Self>] = &[
        ("NAME", |sum| or_dash(sum.name.as_ref())),
        ("COST", |sum| or_dash(sum.cost.map(money))),
        ("JOBS", |sum| sum.jobs.to_string()),
        ("PRICED", |sum| sum.priced_jobs.to_string()),
    ];
    const CSV: &'static str = "name cost jobs priced_jobs";
}
