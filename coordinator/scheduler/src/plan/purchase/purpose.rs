//! A new machine first gets the kinds of task for which it was chosen. Small tasks that are ahead in the queue would
//! otherwise fill each large machine that was started for a large task.

use std::collections::BTreeMap;

use crate::{
    job::Job,
    plan::{
        Planner, Worker, WorkerLifetime,
        grants::{Allotment, GrantKind},
        lanes::Head,
    },
    resources::{requirements::Constraint, shape::Shape},
};

/// The jobs for which a machine's size was chosen, one for each kind of task.
#[derive(Debug, Clone, Copy)]
pub(in crate::plan) struct Purpose<'a> {
    /// The position of the machine's worker.
    pub worker: usize,
    pub job_ids: &'a [u64],
}

/// Jobs that agree in this need the same machines, so they keep their usual order on a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct MachineNeeds<'s> {
    shapes: &'s [Shape],
    constraints: &'s [Constraint],
}

impl<'s> MachineNeeds<'s> {
    fn of(job: &'s Job) -> Self {
        let requirements = &job.settings.requirements;
        Self {
            shapes: &requirements.shapes,
            constraints: &requirements.constraints,
        }
    }

    fn fit_into(&self, free: &Shape) -> bool {
        self.shapes.iter().any(|shape| shape.fits(free))
    }
}

impl<'s> Planner<'s> {
    /// Serves the purposes of the machines that have joined and have run nothing yet.
    pub(in crate::plan) fn serve_new_machines(&mut self) {
        let state = self.state;
        // Sizes are chosen only among several pools.
        if state.pools.len() < 2
            || !self
                .workers
                .iter()
                .any(|worker| self.is_unused_machine(worker))
        {
            return;
        }

        let mut purposes = Vec::new();
        for (name, machine) in state.pools.values().flat_map(|pool| &pool.machines) {
            if !machine.purpose.is_empty()
                && let Some(session) = state.session_on(name, machine)
                && let Some(worker) = self.position_of(session)
                && self.is_unused_machine(&self.workers[worker])
            {
                purposes.push(Purpose {
                    worker,
                    job_ids: &machine.purpose,
                });
            }
        }
        self.serve_purposes(&purposes);
    }

    fn is_unused_machine(&self, worker: &Worker) -> bool {
        worker.lifetime == WorkerLifetime::Pooled && self.is_unused(worker)
    }

    /// Fills each worker with tasks like those of its purpose's first job, then of its second, and so on.
    pub(in crate::plan) fn serve_purposes(&mut self, purposes: &[Purpose]) {
        let rounds = purposes.iter().map(|purpose| purpose.job_ids.len()).max();

        for round in 0..rounds.unwrap_or_default() {
            let mut stacks = self.workers_by_needs(purposes, round);
            self.walk(|planner, head, offered| {
                let needs = MachineNeeds::of(planner.job(head.job_id()));
                let Some(stack) = stacks.get_mut(&needs) else {
                    return 0;
                };

                let granted = planner.grant_on_stack(stack, head, offered);
                while let Some(top) = stack.last()
                    && !needs.fit_into(&planner.workers[*top].free)
                {
                    stack.pop();
                }
                granted
            });
        }
    }

    /// The positions of the workers, by the needs of their purpose's job for this round. Each list is a stack with the first
    /// worker on top, so that full workers can be popped.
    fn workers_by_needs(
        &self,
        purposes: &[Purpose],
        round: usize,
    ) -> BTreeMap<MachineNeeds<'s>, Vec<usize>> {
        let mut stacks: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for purpose in purposes.iter().rev() {
            if let Some(&job_id) = purpose.job_ids.get(round)
                && let Some(job) = self.state.jobs.get(job_id)
            {
                stacks
                    .entry(MachineNeeds::of(job))
                    .or_default()
                    .push(purpose.worker);
            }
        }
        stacks
    }

    /// Grants up to `most` tasks on a stack of workers, from its top down, and returns their number.
    fn grant_on_stack(&mut self, stack: &[usize], head: &Head<'s>, most: u64) -> u64 {
        let mut granted = 0;
        for position in stack.iter().rev() {
            granted += self.grant_on(*position, head, most - granted);
            if granted == most {
                break;
            }
        }
        granted
    }

    /// Grants up to `wanted` tasks on one worker, with the first alternative that fits there, and returns their number.
    fn grant_on(&mut self, position: usize, head: &Head<'s>, wanted: u64) -> u64 {
        let requirements = head.requirements();
        let worker = &self.workers[position];
        let first_fitting = requirements.shapes.iter().position(|shape| {
            shape.fits(&worker.free)
                && worker.could_hold(requirements, shape)
                && self.allowance(head, shape) > 0
        });
        let Some(alternative) = first_fitting else {
            return 0;
        };

        let job = self.contender(head.job_id(), requirements);
        let shape = &requirements.shapes[alternative];
        let most = wanted
            .min(self.allowance(head, shape))
            .min(self.tasks_left as u64) as usize;

        let mut tasks = 0;
        while tasks < most && self.has_capacity(&job, &self.workers[position], shape) {
            self.workers[position].lease(shape);
            tasks += 1;
        }

        let allotment = Allotment {
            worker: position,
            tasks,
        };
        self.hand_out(head, &[allotment], alternative, GrantKind::Now)
    }
}
