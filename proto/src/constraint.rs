//! Constraints on the labels of workers.

use crate::v1::Constraint;

/// The label that stands for a worker's name, from rules 8 on. A worker's own label of this name is ignored.
pub const WORKER_LABEL: &str = "millgrid/worker";
/// The label that stands for the room of evicted tasks. No worker has it, and a job that excludes it evicts nobody.
pub const PREEMPT_LABEL: &str = "millgrid/preempt";

impl Constraint {
    /// The constraint of a job that waits for room, whatever its queue may evict. Releases up to 0.5.0 ignore it.
    pub fn never_preempt() -> Self {
        Self {
            label: PREEMPT_LABEL.to_owned(),
            negated: true,
            ..Self::default()
        }
    }

    /// The constraint in the syntax of the command line: `zone=a,b`, `zone!=a`, `gpu`, `!gpu` or `avx2|avx512`.
    pub fn text(&self) -> String {
        let labels: Vec<&str> = self.labels().collect();
        let labels = labels.join("|");
        let sign = if self.negated { "!" } else { "" };
        match self.values.as_slice() {
            [] => format!("{sign}{labels}"),
            values => format!("{labels}{sign}={}", values.join(",")),
        }
    }

    /// Whether the constraint holds for a worker; `value_of` looks up its labels.
    pub fn holds<'w>(&self, value_of: impl Fn(&str) -> Option<&'w str>) -> bool {
        let is_accepted =
            |value: &str| self.values.is_empty() || self.values.iter().any(|one| one == value);
        self.labels().filter_map(value_of).any(is_accepted) != self.negated
    }

    /// The labels of which one must match.
    pub fn labels(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.label)
            .chain(&self.or_labels)
            .map(String::as_str)
    }
}
