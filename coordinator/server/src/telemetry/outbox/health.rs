//! The condition of a destination's sender, for the log, the metrics and the cluster's status.

use std::sync::{Mutex, MutexGuard, PoisonError};

use proto::v1::{Destination, DestinationStatus};
use scheduler::State;
use tracing::{info, warn};

/// This process's experience with a destination.
pub struct Health {
    pub destination: Destination,
    record: Mutex<Record>,
}

#[derive(Default)]
struct Record {
    configured: bool,
    /// Empty unless the last round failed.
    error: String,
    failures: u64,
    abandoned: u64,
    abandon_reason: String,
}

impl Health {
    pub fn new(destination: Destination) -> Self {
        Self {
            destination,
            record: Mutex::default(),
        }
    }

    pub fn status(&self, state: &State) -> DestinationStatus {
        let outbox = state.outbox(self.destination);
        let record = self.record();
        DestinationStatus {
            destination: self.destination.into(),
            configured: record.configured,
            open: outbox.is_open(),
            waiting: outbox.waiting(),
            dropped: outbox.dropped(),
            error: record.error.clone(),
            abandoned: record.abandoned,
            abandon_reason: record.abandon_reason.clone(),
        }
    }

    /// The number of failed tries.
    pub fn failures(&self) -> u64 {
        self.record().failures
    }

    /// The number of items that were given up.
    pub fn abandoned(&self) -> u64 {
        self.record().abandoned
    }

    pub(super) fn set_configured(&self) {
        self.record().configured = true;
    }

    pub(super) fn count_failure(&self) {
        self.record().failures += 1;
    }

    /// Records a failed round. Only the first of an outage is logged.
    pub fn failed(&self, reason: String) {
        self.count_failure();
        if std::mem::replace(&mut self.record().error, reason.clone()).is_empty() {
            warn!(trouble = %reason, "{} can't be sent; the outbox is kept and tried again", self.destination.name());
        }
    }

    pub fn succeeded(&self) {
        if !std::mem::take(&mut self.record().error).is_empty() {
            info!("{} can be sent again", self.destination.name());
        }
    }

    pub(super) fn clear_error(&self) {
        self.record().error.clear();
    }

    pub(super) fn abandon(&self, count: u64, reason: &str) {
        if count > 0 {
            let mut record = self.record();
            record.abandoned += count;
            reason.clone_into(&mut record.abandon_reason);
        }
    }

    fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
