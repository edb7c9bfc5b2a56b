//! Results whose inputs have changed since their tasks ran.

use proto::v1;
use serde::Serialize;

use super::counted;

/// The most jobs that a sentence names.
const NAMED_JOBS: usize = 5;

/// The out-of-date results of a job as JSON has them.
#[derive(Debug, Clone, Serialize)]
pub struct OutOfDate {
    tasks: u64,
    /// The lowest 1,000 indexes of those tasks.
    indexes: Vec<u64>,
    /// The jobs whose results have changed.
    changed_job_ids: Vec<u64>,
    /// The jobs that read those results directly, and are the first to run again.
    rerun_job_ids: Vec<u64>,
    /// The changed jobs whose rerun didn't succeed, and that must run again before those.
    failed_job_ids: Vec<u64>,
    /// Whether some tasks couldn't be checked.
    incomplete: bool,
}

impl From<v1::OutOfDate> for OutOfDate {
    fn from(found: v1::OutOfDate) -> Self {
        Self {
            tasks: found.tasks,
            indexes: found.indexes,
            changed_job_ids: found.changed_job_ids,
            rerun_job_ids: found.rerun_job_ids,
            failed_job_ids: found.failed_job_ids,
            incomplete: found.incomplete,
        }
    }
}

impl OutOfDate {
    /// Whether a task is among them. Beyond the listed indexes that isn't known, and every task counts.
    pub fn includes(&self, index: u64) -> bool {
        let has_more = self.tasks > self.indexes.len() as u64;
        self.indexes.binary_search(&index).is_ok()
            || (has_more && self.indexes.last() < Some(&index))
    }

    /// A sentence for people, with the command that cures it.
    pub fn words(&self) -> String {
        if self.tasks == 0 {
            return "not all inputs from other jobs could be checked for changes".to_owned();
        }

        let bound = if self.incomplete { "at least " } else { "" };
        let tasks = counted(self.tasks, "task");
        let changed = self.changed_job_ids.iter().take(NAMED_JOBS);
        let changed = Vec::from_iter(changed.map(|job| format!("job {job}"))).join(", ");
        let others = if self.changed_job_ids.len() > NAMED_JOBS {
            " and others"
        } else {
            ""
        };
        let cure = self.cure();

        format!(
            "the results of {bound}{tasks} are out of date: they are based on results of {changed}{others} that have \
             changed since; {cure}"
        )
    }

    fn cure(&self) -> String {
        let rerun = arguments(&self.rerun_job_ids);
        let update = format!("update them with `millgrid retry {rerun} --dependents=all`");
        if self.failed_job_ids.is_empty() {
            return format!("once no rerun is under way, {update}");
        }

        let failed = arguments(&self.failed_job_ids);
        format!(
            "a rerun didn't succeed, so first run `millgrid retry {failed} --unfinished --wait`, and then {update}"
        )
    }
}

/// Job numbers as the arguments of a command.
fn arguments(ids: &[u64]) -> String {
    Vec::from_iter(ids.iter().map(u64::to_string)).join(" ")
}
