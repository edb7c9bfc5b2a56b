//! Tasks that need a share, and workers whose health checks fail for a while.

use proto::{
    faults::S3_NEED,
    internal::call_request::Request,
    v1::{FaultKind, WorkerFault},
};
use worker_core::{Fault, Input, Task};

use super::{Event, World};
use crate::{plant::Plant, random::Random};

const SHARE: &str = "/share";
/// Each kind of fault, with its need.
const FAULTS: [(FaultKind, &str); 4] = [
    (FaultKind::Disk, ""),
    (FaultKind::Command, ""),
    (FaultKind::Share, SHARE),
    (FaultKind::S3, S3_NEED),
];

/// A third of the seeds have such faults. They are drawn from a stream of their own.
pub(super) fn random_of(seed: u64, plant: Option<Plant>) -> Option<Random> {
    let has_faults = plant.is_none() && seed % 3 == 2;
    has_faults.then(|| Random::new(seed ^ u64::from_le_bytes(*b"unhealth")))
}

impl World {
    /// Now and then makes the job that a client has just made up need the share.
    pub(super) fn add_share(&mut self, client: usize) {
        if let Some(random) = &mut self.health_random
            && let Some(operation) = &mut self.clients[client].operation
            && let Request::SubmitJob(submit) = &mut operation.request
            && let Some(spec) = &mut submit.spec
            && random.chance(500)
        {
            spec.env.insert("DATA".to_owned(), SHARE.to_owned());
        }
    }

    /// Now and then fails a check on one worker, or on all.
    pub(crate) fn maybe_fail_health_check(&mut self) {
        let Some(random) = &mut self.health_random else {
            return;
        };
        if !random.chance(300) {
            return;
        }

        let (kind, need) = FAULTS[random.below(FAULTS.len() as u64) as usize];
        let report = WorkerFault {
            need: need.to_owned(),
            ..WorkerFault::new(kind, "a check fails".to_owned())
        };
        let fault = Fault {
            report,
            names: vec![SHARE.to_owned()],
        };

        let one = random.below(self.workers.len() as u64) as usize;
        let workers = if random.chance(200) {
            0..self.workers.len()
        } else {
            one..one + 1
        };
        let unhealthy_us = 1_000_000 + random.skewed(30_000_000);

        self.count("health check failed");
        for worker in workers {
            self.set_faults(worker, vec![fault.clone()]);
            self.after(unhealthy_us, Event::Recovered { worker });
        }
    }

    pub(super) fn set_faults(&mut self, worker: usize, faults: Vec<Fault>) {
        self.workers[worker].faults = faults;
        self.tell_after(0, worker, Input::Tick);
    }

    /// H2: no worker begins a task that needs what it knows to have failed.
    pub(super) fn check_health_of_start(&mut self, worker: usize, task: &Task) {
        let Some(spec) = &task.job.spec else {
            return;
        };
        let is_needed = |fault: &&Fault| match fault.report.kind() {
            FaultKind::Share => spec.env.contains_key("DATA"),
            FaultKind::S3 => !spec.outputs.is_empty(),
            _ => true,
        };

        let worker = &self.workers[worker];
        if let Some(fault) = worker.faults.iter().find(is_needed) {
            let detail = format!("{} begins {} in spite of {fault:?}", worker.name, task.key);
            self.oracle.violated("H2", detail);
        }
    }
}
