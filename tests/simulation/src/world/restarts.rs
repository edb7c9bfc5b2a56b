//! Agents that restart for a while without their sandbox and with fewer CPUs, and jobs that need the sandbox.

use proto::{internal::call_request::Request, labels::SANDBOX, v1::Constraint};
use scheduler::Feature;
use worker_core::Task;

use super::{Event, World};
use crate::{plant::Plant, workload::Workload};

/// The CPUs of a reduced worker, which are enough for any one task.
const REDUCED_CPU_MILLI: u64 = 2_000;

pub(super) fn are_in(seed: u64, plant: Option<Plant>) -> bool {
    match plant {
        None => seed % 3 != 1,
        Some(plant) => plant == Plant::DescriptionKept,
    }
}

fn needs_sandbox() -> Constraint {
    Constraint {
        label: SANDBOX.to_owned(),
        values: vec!["off".to_owned()],
        negated: true,
        ..Constraint::default()
    }
}

impl World {
    fn has_restarts_now(&self) -> bool {
        self.has_restarts
            && matches!(self.workload, Workload::Mixed)
            && self.oracle.state.has(Feature::CurrentDescriptions)
    }

    /// Lets some of the jobs that clients make up need the sandbox.
    pub(super) fn add_sandbox(&mut self, client: usize) {
        if self.has_restarts_now()
            && let Some(operation) = &mut self.clients[client].operation
            && let Request::SubmitJob(submit) = &mut operation.request
            && let Some(spec) = &mut submit.spec
            && self.random.chance(500)
        {
            spec.constraints.push(needs_sandbox());
        }
    }

    /// Now and then restarts the agent of a worker outside of pools with less than it had.
    pub(crate) fn maybe_reduce_worker(&mut self) {
        if !self.has_restarts_now() || !self.random.chance(250) {
            return;
        }

        let worker = self.random.below(self.workers.len() as u64) as usize;
        if self.workers[worker].pool.is_none() {
            self.count("description changed");
            self.reconfigure(worker, true);

            let reduced_us = 1_000_000 + self.random.skewed(20_000_000);
            self.after(reduced_us, Event::WorkerRestored { worker });
        }
    }

    pub(super) fn reconfigure(&mut self, worker: usize, is_reduced: bool) {
        let one = &mut self.workers[worker];
        one.lacks_sandbox = is_reduced;
        // The oracle of costs takes a task's share of its machine as fixed.
        one.offered_cpu_milli = (is_reduced && !self.has_spending).then_some(REDUCED_CPU_MILLI);

        if one.agent.is_some() {
            self.kill_agent(worker);
            self.after(0, Event::RestartAgent { worker });
        }
    }

    /// Checks that an agent without a sandbox never prepares a task that needs one.
    pub(super) fn check_sandbox(&mut self, worker: usize, task: &Task) {
        let one = &self.workers[worker];
        let mut specs = task.job.spec.iter();

        if one.lacks_sandbox && specs.any(|spec| spec.constraints.contains(&needs_sandbox())) {
            let detail = format!("{} prepares {} without a sandbox", one.name, task.key);
            self.oracle.violated("description", detail);
        }
    }
}
