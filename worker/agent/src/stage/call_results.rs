//! Keeps the quota for the results of Python calls apart from that of other results.
//!
//! Coordinators count an object as a call's if its key has one of the calls' directories right after the task's index.
//!
//! *Invariant*: only the outputs that the Python package adds to a job write such keys.

use proto::results::{PUBLISHED, is_call_result};

use super::ResolvedOutput;

/// The optional output in which calls leave large results.
pub const LARGE_RESULTS: &str = "millgrid_results/*";
/// The output in which calls leave values for other jobs.
const VALUES: &str = "millgrid_values/*";

/// Goes before the key of any other file in those directories. A path that starts with it already gets one more, so no two
/// paths share a key.
pub(super) const ESCAPE: char = '_';

/// The length of an owner's hash in the grid's place.
const OWNER_DIGITS: usize = 32;

/// Whether an output counts against the quota of calls.
pub fn is_of_calls(glob: &str, is_optional: bool) -> bool {
    glob == VALUES || (glob == LARGE_RESULTS && is_optional)
}

impl ResolvedOutput {
    /// Whether a file's key needs [`ESCAPE`].
    pub(super) fn escapes(&self, path: &str) -> bool {
        is_call_result(path.trim_start_matches(ESCAPE)) && self.is_counted() && !self.is_of_calls()
    }

    /// Whether this output leaves a file to an output of calls, so that `**` doesn't store a call's result again.
    pub(super) fn leaves_to_calls(&self, path: &str, outputs: &[Self]) -> bool {
        let takes = |other: &Self| {
            other.is_of_calls() && path.starts_with(other.glob.trim_end_matches('*'))
        };
        self.escapes(path) && outputs.iter().any(takes)
    }

    fn is_of_calls(&self) -> bool {
        self.to_grid && is_of_calls(&self.glob, self.optional)
    }

    /// Whether the prefix ends in `results/OWNER/CLUSTER/JOB/INDEX/`. A user's own prefix has no quota, and no `OWNER`.
    fn is_counted(&self) -> bool {
        let mut parts = self.prefix.split_inclusive('/').rev().skip(3);
        let owner = parts.next().unwrap_or_default();
        self.to_grid && owner.len() == OWNER_DIGITS + 1 && parts.next() == Some(PUBLISHED)
    }
}
