//! A faulty GPU: the grid hears of it, no task with a GPU starts while it lasts, and the failure of one is the machine's fault.

use proto::v1::{Ended, Resources};

use crate::{Core, Key, disks::blame_worker, timing::GPU_FAULT_RETURN_MS};

/// The driver's latest report on the GPUs.
#[derive(Debug, Default)]
pub(crate) struct Gpus {
    /// What is wrong; empty: nothing.
    fault: String,
    /// The earliest time at which waiting attempts are returned again.
    return_ms: u64,
}

impl Gpus {
    pub(crate) fn fault(&self) -> &str {
        &self.fault
    }

    /// Whether a task with these resources is affected by a fault.
    pub(crate) fn would_fail(&self, resources: &Resources) -> bool {
        resources.gpus > 0 && !self.fault.is_empty()
    }

    /// Blames the failure of a task with these resources on the worker, if it is affected by a fault.
    pub(crate) fn blamed(&self, ended: Ended, resources: &Resources) -> Ended {
        if !self.would_fail(resources) {
            return ended;
        }

        let fault = format!("a GPU of its worker had a fault ({})", self.fault);
        blame_worker(ended, &fault)
    }
}

impl Core {
    /// News of the machine's GPUs; a repeat changes nothing.
    pub(crate) fn gpu_fault_changed(&mut self, fault: String) {
        if self.gpus.fault != fault {
            self.gpus.fault = fault;
            self.renew_now();
        }
    }

    /// Returns unstarted attempts with GPUs, rate-limited: a grid whose rules don't know such faults grants them again.
    pub(crate) fn return_from_faulty_gpus(&mut self) {
        if self.gpus.fault.is_empty() || self.now_ms < self.gpus.return_ms {
            return;
        }

        let keys: Vec<Key> = self.attempts.unstarted_with_gpus().collect();
        for key in keys {
            self.gpus.return_ms = self.now_ms + GPU_FAULT_RETURN_MS;
            self.give_back(key);
        }
    }

    /// The time when [`Self::return_from_faulty_gpus`] is due, if it has attempts to return.
    pub(crate) fn gpus_timer_ms(&self) -> Option<u64> {
        if self.gpus.fault.is_empty() {
            return None;
        }

        let waiting = self.attempts.unstarted_with_gpus().next();
        waiting.map(|_| self.gpus.return_ms)
    }
}
