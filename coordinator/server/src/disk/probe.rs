//! Writes to the disk at intervals. The replica times these writes, and so knows its disk while the log is idle.

use std::{
    fs::File,
    io::{self, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use replication::{DiskEvent, Input};
use tokio::{task::spawn_blocking, time::sleep};
use tracing::debug;

use crate::threads::{queue, replica};

/// The pause between probes. It is shorter than a leader's wait before a handover, so that members who share a disk
/// have all noticed its trouble by then.
const PAUSE: Duration = Duration::from_secs(1);
/// The file in the data directory. Nothing reads it.
const FILE_NAME: &str = "probe";

/// Probes the disk until the replica ends.
pub async fn repeat(data_dir: PathBuf, replica: queue::Sender<replica::Message>) {
    loop {
        sleep(PAUSE).await;

        let path = data_dir.join(FILE_NAME);
        let replica = replica.clone();
        let is_reported = spawn_blocking(move || probe(&path, &replica)).await;
        if !is_reported.unwrap_or(false) {
            return;
        }
    }
}

/// Makes one probe; returns false if the replica has ended.
fn probe(path: &Path, replica: &queue::Sender<replica::Message>) -> bool {
    let report = |event| {
        replica
            .send(replica::Message::Step(Input::Disk(event)))
            .is_ok()
    };
    if !report(DiskEvent::ProbeBegun) {
        return false;
    }

    // Only the time counts. A disk that returns errors ends the process at the log's next write.
    if let Err(error) = write_and_sync(path) {
        debug!(%error, "can't probe the disk");
    }
    report(DiskEvent::ProbeEnded)
}

/// Overwrites the file in place, which needs no free space.
fn write_and_sync(path: &Path) -> io::Result<()> {
    let mut file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path)?;
    file.write_all(b"\n")?;
    file.sync_data()
}
