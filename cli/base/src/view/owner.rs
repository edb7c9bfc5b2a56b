//! Each owner's holdings in the grid.

use proto::v1;
use serde::Serialize;

use super::{Column, Row, mib, or_dash, text};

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
        let v1::Owner {
            name,
            jobs,
            unended_tasks,
            job_bytes,
            blob_bytes,
            streams,
        } = owner.clone();
        Self {
            name,
            jobs,
            unended_tasks,
            job_bytes,
            blob_bytes,
            streams,
        }
    }
}

impl Row for Owner {
    const TABLE: &'static [Column<Self>] = &[
        // Streams and blobs from before owners were tracked have no owner's name.
        ("OWNER", |owner| or_dash(text(&owner.name))),
        ("UNENDED TASKS", |owner| owner.unended_tasks.to_string()),
        ("JOBS", |owner| owner.jobs.to_string()),
        ("MIB OF JOBS", |owner| mib(owner.job_bytes)),
        ("MIB OF BLOBS", |owner| mib(owner.blob_bytes)),
        ("STREAMS", |owner| owner.streams.to_string()),
    ];
    const CSV: &'static str = "name jobs unended_tasks job_bytes blob_bytes streams";

    fn id(&self) -> String {
        self.name.clone()
    }
}
