//! The thread that owns the log: appends all waiting writes, syncs once, and reports them as persisted.

use std::{
    sync::{Arc, Mutex, PoisonError, mpsc::RecvTimeoutError},
    thread::JoinHandle,
    time::{Duration, Instant},
};

use replication::{Compaction, FileLog, Input, ReplicaError, SnapshotFiles, Write};
use tracing::{info, warn};

use super::{
    queue::{self, Receiver, Sender},
    replica,
};
use crate::{exit::Ending, telemetry::metrics::Metrics};

/// After this long without a write, `FileLog::idle` is called.
const IDLE_TIMEOUT: Duration = Duration::from_millis(100);
/// A sync that takes longer is logged as a warning.
const SLOW_SYNC: Duration = Duration::from_millis(500);

/// A message to the thread.
pub enum Message {
    /// Make this write durable.
    Write(Write),
    /// Drop the entries that this compaction covers.
    Compact(Compaction),
}

/// Starts the thread. It ends when its senders are gone, or with a failure, which ends the process: what it didn't
/// confirm is not acknowledged to anybody.
pub fn start(
    log: FileLog,
    snapshots: Arc<Mutex<SnapshotFiles>>,
    replica: Sender<replica::Message>,
    ending: Ending,
    metrics: Arc<Metrics>,
) -> std::io::Result<(Sender<Message>, JoinHandle<()>)> {
    let (sender, inbox) = queue::unbounded();
    let thread = Thread {
        log,
        snapshots,
        replica,
        metrics,
    };
    let handle = super::spawn("log", move || {
        if let Err(failure) = thread.run(&inbox) {
            ending.fail(&failure);
        }
    })?;
    Ok((sender, handle))
}

struct Thread {
    log: FileLog,
    snapshots: Arc<Mutex<SnapshotFiles>>,
    replica: Sender<replica::Message>,
    metrics: Arc<Metrics>,
}

impl Thread {
    fn run(mut self, inbox: &Receiver<Message>) -> Result<(), ReplicaError> {
        loop {
            let mut next = match inbox.recv(Some(IDLE_TIMEOUT)) {
                Ok(message) => Some(message),
                Err(RecvTimeoutError::Timeout) => {
                    self.log.idle()?;
                    // One call of `idle` is enough, so the thread now blocks until the next message.
                    inbox.recv(None).ok()
                }
                Err(RecvTimeoutError::Disconnected) => None,
            };
            if next.is_none() {
                return self.log.sync();
            }
            let mut number = None;
            let mut must_sync = false;
            let mut compaction = None;
            // A compaction ends the batch, so that it runs after all earlier writes and before all later ones.
            while compaction.is_none()
                && let Some(message) = next
            {
                match message {
                    Message::Write(write) => {
                        self.log.append(&write)?;
                        number = Some(write.number);
                        must_sync |= write.must_sync;
                    }
                    Message::Compact(wanted) => compaction = Some(wanted),
                }
                next = if compaction.is_none() {
                    inbox.try_recv()
                } else {
                    None
                };
            }
            if must_sync {
                let begun = Instant::now();
                self.log.sync()?;
                self.metrics.synced(begun.elapsed());
                if begun.elapsed() > SLOW_SYNC {
                    warn!(
                        seconds = begun.elapsed().as_secs_f64(),
                        "the disk is slow to sync"
                    );
                }
            }
            if let Some(number) = number {
                // This can't deadlock, as the replica thread never waits for the log. It fails only at shutdown.
                let _ = self
                    .replica
                    .send(replica::Message::Step(Input::Persisted { number }));
            }
            if let Some(compaction) = compaction {
                self.compact(&compaction)?;
            }
        }
    }

    fn compact(&mut self, compaction: &Compaction) -> Result<(), ReplicaError> {
        self.log.compact(compaction)?;
        self.snapshots
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .prune(compaction.snapshot.index)?;
        info!(
            through = compaction.base_index,
            snapshot = compaction.snapshot.index,
            bytes = self.log.size(),
            "log compacted"
        );
        Ok(())
    }
}
