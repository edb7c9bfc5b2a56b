//! What an attempt read: the versions of its inputs, and the checkpoint that it resumed.
//!
//! The preparation notes both in the attempt's directory, where a restarted agent finds them.

use std::{
    fs,
    io::{self, Write},
    path::Path,
    time::Duration,
};

use proto::{
    limits::PROVENANCE_BYTES,
    results::code_differs,
    v1::{
        GetJobRequest, IndexRange, ListTasksRequest, Provenance,
        job_service_client::JobServiceClient,
    },
};
use tokio::time::timeout;
use worker_core::Task;

use crate::{
    files,
    layout::STDERR,
    session::connection::{Coordinators, request_of},
};

/// The file with the encoded [`Provenance`], beside the working directory.
const NOTE: &str = "provenance";
/// The longest that a start waits to learn which code saved its checkpoint.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);

/// The note beside a working directory; empty if there is none.
pub fn read(work: &Path) -> Provenance {
    let note = files::read_start(&work.with_file_name(NOTE), PROVENANCE_BYTES as u64);
    Provenance::decode(note.unwrap_or_default().as_slice()).unwrap_or_default()
}

/// Writes the note beside a working directory.
pub fn write(work: &Path, provenance: &Provenance) -> io::Result<()> {
    files::write(
        &work.with_file_name(NOTE),
        &provenance.encode_to_vec(),
        0o600,
    )
}

/// Moves the note, if there is one, along with a working directory.
pub fn move_along(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from.with_file_name(NOTE), to.with_file_name(NOTE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        moved => moved,
    }
}

/// Notes that the checkpoint of the attempt `saved_by` was restored. If that ran other code, the task's log says so.
pub async fn note_resume(
    work: &Path,
    task: &Task,
    saved_by: u32,
    grid: &Coordinators,
) -> io::Result<()> {
    let lookup = timeout(LOOKUP_TIMEOUT, other_revision(task, saved_by, grid));
    let provenance = Provenance {
        resumed_attempt: saved_by,
        resumed_other_revision: Box::pin(lookup).await.ok().flatten(),
        ..read(work)
    };
    write(work, &provenance)?;

    let Some(remark) = resume_remark(&provenance) else {
        return Ok(());
    };
    writeln!(
        files::append(&work.with_file_name(STDERR))?,
        "millgrid: warning: this task {remark}; to start over, retry it with `--discard-checkpoint`"
    )
}

/// The remark on an attempt that resumed a checkpoint of other code.
pub fn resume_remark(provenance: &Provenance) -> Option<String> {
    let revision = provenance.resumed_other_revision?;
    let attempt = provenance.resumed_attempt;
    Some(format!(
        "resumed the checkpoint of attempt {attempt}, which ran other code or variables (revision {revision})"
    ))
}

/// The revision of an earlier attempt of this task, if its code differs. The grid is asked in the task's name.
async fn other_revision(task: &Task, attempt: u32, grid: &Coordinators) -> Option<u32> {
    let key = task.key;
    let own_revision = task.job.revision;
    if own_revision == 0 {
        return None;
    }

    let list = ListTasksRequest {
        job_id: key.job,
        ranges: vec![IndexRange {
            first: task.index,
            last: task.index,
            step: 1,
        }],
        attempts: true,
        ..ListTasksRequest::default()
    };
    let listing = grid.call(|channel| {
        let request = request_of(key, list.clone());
        async move { JobServiceClient::new(channel).list_tasks(request).await }
    });
    let attempts = listing.await.ok()?.tasks.pop()?.attempts;
    let revision = attempts.iter().find(|one| one.number == attempt)?.revision;
    if revision == own_revision {
        return None;
    }

    let getting = grid.call(|channel| {
        let get = GetJobRequest {
            job_id: key.job,
            last: false,
        };
        let request = request_of(key, get);
        async move { JobServiceClient::new(channel).get_job(request).await }
    });
    let job = getting.await.ok()?;
    code_differs(&job.revisions, revision, own_revision).then_some(revision)
}
