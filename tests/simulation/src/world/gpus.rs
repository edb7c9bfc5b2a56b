//! Tasks with GPUs, and workers whose GPUs break for a while.

use proto::internal::call_request::Request;
use worker_core::Input;

use super::{Event, World};
use crate::plant::Plant;

/// The number of GPUs on each worker. It is high, so that CPUs or memory still decide a task's share of its machine.
const GPUS: u32 = 64;

/// Half of the seeds with features have GPUs, with and without pools.
pub(super) fn are_in(seed: u64, plant: Option<Plant>) -> bool {
    plant.is_none() && matches!(seed % 8, 5 | 6)
}

impl World {
    pub(super) fn install_gpus(&mut self) {
        self.has_gpus = true;
        for worker in &mut self.workers {
            worker.capacity.gpus = GPUS;
        }
    }

    /// Adds GPUs to the job or the pool that a client has just made up.
    pub(super) fn add_gpus(&mut self, client: usize) {
        let operation = self.clients[client].operation.as_mut();
        let Some(operation) = operation.filter(|_| self.has_gpus) else {
            return;
        };

        match &mut operation.request {
            Request::SubmitJob(submit) => {
                let resources = submit
                    .spec
                    .as_mut()
                    .and_then(|spec| spec.resources.as_mut());
                if let Some(resources) = resources {
                    resources.gpus = self.random.chance(400).into();
                }
            }
            Request::SetPool(set) => {
                let machine = set
                    .settings
                    .as_mut()
                    .and_then(|settings| settings.machine.as_mut());
                if let Some(machine) = machine {
                    machine.gpus = GPUS;
                }
            }
            _ => {}
        }
    }

    /// Now and then breaks a GPU of some worker, perhaps of one that has yet to join.
    pub(crate) fn maybe_break_gpu(&mut self) {
        if !self.has_gpus || !self.random.chance(300) {
            return;
        }

        self.count("GPU broken");
        let worker = self.random.below(self.workers.len() as u64) as usize;
        self.set_gpu_fault(worker, "a card is lost");

        let broken_us = 1_000_000 + self.random.skewed(30_000_000);
        self.after(broken_us, Event::GpuRepaired { worker });
    }

    pub(super) fn set_gpu_fault(&mut self, worker: usize, fault: &'static str) {
        self.workers[worker].gpu_fault = fault;

        let fault = fault.to_owned();
        self.tell_after(0, worker, Input::GpuFault { fault });
    }
}
