//! What each owner holds in the grid.

use proto::v1;
use serde::Serialize;

use super::Row;

/// An owner as JSON has it.
#[derive(Debug, Serialize)]
pub struct Owner {
    name: String,
    jobs: u64,
    unended_tasks: u64,
    job_bytes: u64,
    blob_bytes: u64,
    streams: u64,
}

impl From<&v1::Owner> for Owner {
    fn from(owner: &v1::Owner) -> Self {
        let v1::Owner { name, jobs, unended_tasks, job_bytes, blob_bytes, streams } = owner.clone();
        Self { name, jobs, unended_tasks, job_bytes, blob_bytes, streams }
    }
}

impl Row for Owner {
    fn headers(_: bool) -> Vec<&'static str> {
        vec!["OWNER", "UNENDED TASKS", "JOBS", "MIB OF JOBS", "MIB OF BLOBS", "STREAMS"]
    }

    fn cells(&self, _: bool) -> Vec<String> {
        let mib = |bytes: u64| format!("{:.1}", bytes as f64 / f64::from(1 << 20));
        vec![
            // Streams and blobs from before owners were tracked have no owner's name.
            if self.name.is_empty() { "-".to_owned() } else { self.name.clone() },
            self.unended_tasks.to_string(),
            self.jobs.to_string(),
            mib(self.job_bytes),
            mib(self.blob_bytes),
            self.streams.to_string(),
        ]
    }

    fn columns() -> &'static [&'static str] {
        &["name", "jobs", "unended_tasks", "job_bytes", "blob_bytes", "streams"]
    }

    fn id(&self) -> String {
        self.name.clone()
    }
}
