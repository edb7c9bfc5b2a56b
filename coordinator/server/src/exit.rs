//! The process's exit statuses, and the handle by which any thread ends the process.

use std::sync::Arc;

use tokio::sync::watch;
use tracing::error;

/// The reason why the process ends; a supervisor acts on its exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// The process was asked to stop.
    Stopped = 0,
    /// A failure that has no exit code of its own.
    Failed = 1,
    /// The configuration can't be used.
    Configuration = 2,
    /// An fsync failed, or the disk is an old copy: nothing may restart this member on it.
    Sync = 70,
    /// The log or a snapshot is corrupt.
    Corrupt = 71,
    /// This replica's state isn't that of the others.
    Diverged = 72,
    /// Another disk has taken this one's place in the grid: it can never come back.
    Removed = 73,
    /// Another cluster has claimed the grid's S3 prefix: a successor of this cluster, or another grid.
    Superseded = 74,
    /// The rules panicked on an entry or a job, and `skip_panics_from` doesn't cover that.
    Panicked = 75,
}

impl Exit {
    /// The exit code.
    pub fn code(self) -> i32 {
        self as i32
    }

    /// The exit status for a disk failure.
    pub fn of(failure: &replication::ReplicaError) -> Exit {
        match failure.exit_code() {
            70 => Exit::Sync,
            71 => Exit::Corrupt,
            73 => Exit::Removed,
            _ => Exit::Failed,
        }
    }
}

/// Any thread may end the process; the first exit status wins.
#[derive(Clone, Default)]
pub struct Ending {
    exit: Arc<watch::Sender<Option<Exit>>>,
}

impl Ending {
    /// Ends the process. The caller does nothing more that others could build on.
    pub fn end(&self, exit: Exit) {
        self.exit.send_if_modified(|present| {
            let first = present.is_none();
            present.get_or_insert(exit);
            first
        });
    }

    /// Ends the process because of `failure`.
    pub fn fail(&self, failure: &replication::ReplicaError) {
        error!(%failure, "this coordinator can't go on");
        self.end(Exit::of(failure));
    }

    /// The exit status, once a thread has set it.
    pub fn decided(&self) -> Option<Exit> {
        *self.exit.borrow()
    }

    /// Waits until somebody ends the process.
    pub async fn wait(&self) -> Exit {
        let mut receiver = self.exit.subscribe();
        match receiver.wait_for(Option::is_some).await {
            Ok(exit) => exit.unwrap_or(Exit::Failed),
            Err(_) => Exit::Failed,
        }
    }
}
