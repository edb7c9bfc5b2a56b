//! Amounts of money, and the total cost of several jobs.

use proto::v1;
use serde::Serialize;

use super::{Column, Row, or_dash, text};

/// Converts the API's billionths to an amount.
pub fn amount(nanos: u64) -> f64 {
    nanos as f64 / 1e9
}

/// An amount and its currency, which is empty if it isn't known: `12.50 USD`. Small amounts keep their digits.
pub fn money(amount: f64, currency: &str) -> String {
    proto::budget::money((amount * 1e9).round() as u64, currency)
}

/// The cell of a cost that may be unknown.
pub fn cell(cost: Option<f64>, currency: Option<&str>) -> String {
    or_dash(cost.map(|cost| money(cost, currency.unwrap_or_default())))
}

/// The jobs of one owner, of one queue, or with one value of a label.
#[derive(Debug, Default, Serialize)]
pub struct Sum {
    /// Null for jobs without the label.
    name: Option<String>,
    cost: Option<f64>,
    currency: Option<String>,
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
        Self {
            name,
            ..Self::default()
        }
    }

    /// Counts a job.
    pub fn add(&mut self, job: &v1::Job) {
        self.jobs += 1;
        if let Some(nanos) = job.cost_nanos {
            self.priced_jobs += 1;
            self.nanos = self.nanos.saturating_add(nanos);
            self.cost = Some(amount(self.nanos));
            self.currency = text(&job.currency);
        }
    }
}

impl Row for Sum {
    const TABLE: &'static [Column<Self>] = &[
        ("NAME", |sum| or_dash(sum.name.as_ref())),
        ("COST", |sum| cell(sum.cost, sum.currency.as_deref())),
        ("JOBS", |sum| sum.jobs.to_string()),
        ("PRICED", |sum| sum.priced_jobs.to_string()),
    ];
    const CSV: &'static str = "name cost jobs priced_jobs currency";
}
