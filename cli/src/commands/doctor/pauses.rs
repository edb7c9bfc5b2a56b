//! Workers that are paused for jobs. They are `ready`, so their state doesn't show it.

use cli_base::view::finding::Finding;
use proto::v1::Worker;

/// The most workers that the finding names.
const NAMED_WORKERS: usize = 5;

/// A warning, if any worker is paused for a job.
pub fn finding(workers: &[Worker]) -> Option<Finding> {
    let paused: Vec<&str> = workers
        .iter()
        .filter(|worker| worker.paused_jobs > 0)
        .map(|worker| worker.name.as_str())
        .collect();
    if paused.is_empty() {
        return None;
    }

    let count = paused.len();
    let names = paused[..count.min(NAMED_WORKERS)].join(", ");
    Some(Finding::doubtful(
        "paused workers",
        format!("jobs keep failing on {count} of {}: {names}", workers.len()),
        "`millgrid worker ls` names a job, and `millgrid explain JOB` shows its error",
    ))
}
