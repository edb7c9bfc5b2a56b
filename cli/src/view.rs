//! What JSON, tables and CSV show: hand-written views of the API's messages, with the names and the order of
//! interfaces.md, section 2. Every field is always there; what isn't known is null.

use serde::Serialize;

pub mod access;
pub mod audit;
pub mod backup;
pub mod cluster;
pub mod config;
pub mod cost;
pub mod event;
pub mod explanation;
pub mod finding;
pub mod forecast;
pub mod history;
pub mod job;
pub mod license;
pub mod owner;
pub mod plan;
pub mod pool;
pub mod progress;
pub mod queue;
pub mod report;
pub mod review;
pub mod spec;
pub mod task;
pub mod times;
pub mod usage;
pub mod worker;

#[cfg(test)]
pub mod examples;
#[cfg(test)]
mod tests;

/// Something that stands in a list.
pub trait Row: Serialize {
    /// Headers of the table, and of the wide one, which begins with the same.
    fn headers(wide: bool) -> Vec<&'static str>;
    /// One cell for each header.
    fn cells(&self, wide: bool) -> Vec<String>;
    /// Columns of CSV: paths into the JSON, e.g. `tasks.running`.
    fn columns() -> &'static [&'static str];
    /// The id that names this row in other commands.
    fn id(&self) -> String;
}

/// None for what the API leaves empty.
pub fn text(value: &str) -> Option<String> {
    (!value.is_empty()).then(|| value.to_owned())
}

/// `1 job`, `2 jobs`.
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// An amount in the currency of the pools' prices; small ones keep their digits.
pub fn money(amount: f64) -> String {
    if amount < 0.01 { format!("{amount:.4}") } else { format!("{amount:.2}") }
}

/// `a=1,b=2`.
pub fn pairs(labels: &std::collections::BTreeMap<String, String>) -> String {
    labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

/// A dash for what isn't known.
pub fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or("-".to_owned(), |value| value.to_string())
}
