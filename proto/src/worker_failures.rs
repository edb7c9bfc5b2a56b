//! The wording of failures that point to their workers, which `explain` and `show` share.

use crate::v1::WorkerFailures;

/// The most workers that a sentence names.
const NAMED_WORKERS: usize = 3;

impl WorkerFailures {
    /// A clause such as "5 of 6 failed tasks ran on worker `w1`, which may be broken", for a job with `failed` such tasks.
    pub fn describe(&self, failed: u64) -> String {
        let named = self.workers.iter().take(NAMED_WORKERS);
        let names = Vec::from_iter(named.map(|name| format!("`{name}`"))).join(", ");
        let workers = match self.workers.len() {
            1 => format!("worker {names}"),
            ..=NAMED_WORKERS => format!("workers {names}"),
            all => format!("workers {names} and {} more", all - NAMED_WORKERS),
        };

        format!(
            "{} of {failed} failed tasks ran on {workers}, which may be broken",
            self.count
        )
    }
}
