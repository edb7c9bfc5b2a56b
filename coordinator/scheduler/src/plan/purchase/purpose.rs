//! A new machine first gets the kinds of task for which it was chosen. Small tasks that are ahead in the queue would
//! otherwise fill each large machine that was started for a large task.

use std::collections::BTreeMap;

use crate::{
    job::Job,
    plan::{Planner, Worker, WorkerLifetime, lanes::Head},
    resources::{requirements::Constraint, shape::Shape},
};

/// Jobs that agree in this need the same machines, so they keep their usual order on a new one.
fn needs(job: &Job) -> (&[Shape], &[Constraint]) {
    (
        &job.settings.requirements.shapes,
        &job.settings.requirements.constraints,
    )
}

impl<'s> Planner<'s> {
    /// Serves the purposes of the machines that have joined and have run nothing yet.
    pub(in crate::plan) fn serve_new_machines(&mut self) {
        let state = self.state;
        let is_new = |worker: &Worker| {
            let is_empty = worker.lifetime == WorkerLifetime::Pooled && worker.leases == 0;
            is_empty && {
                let health = &state.sessions[&worker.session].health;
                health.succeeded_ms.is_none() && health.failing_since_ms == 0
            }
        };
        if state.pools.len() < 2 || !self.workers.iter().any(is_new) {
            return;
        }
        let machines = state.pools.values().flat_map(|pool| &pool.machines);
        let new = machines
            .filter(|(_, machine)| !machine.purpose.is_empty())
            .filter_map(|(name, machine)| {
                let position = self.position_of(state.session_on(name, machine)?)?;
                is_new(&self.workers[position]).then_some((position, &*machine.purpose))
            });
        let new: Vec<_> = new.collect();
        self.serve_purposes(&new);
    }

    /// Fills the worker at each position with tasks like those of its first job, then of its second, and so on.
    pub(in crate::plan) fn serve_purposes(&mut self, purposes: &[(usize, &[u64])]) {
        let state = self.state;
        for rank in 0..purposes
            .iter()
            .map(|(_, jobs)| jobs.len())
            .max()
            .unwrap_or_default()
        {
            let mut workers: BTreeMap<_, Vec<usize>> = BTreeMap::new();
            for (position, jobs) in purposes.iter().rev() {
                if let Some(job) = jobs.get(rank).and_then(|id| state.jobs.get(*id)) {
                    workers.entry(needs(job)).or_default().push(*position);
                }
            }
            self.walk(|planner, head, offered| {
                let Some(open) = workers.get_mut(&needs(planner.job(head.job_id()))) else {
                    return 0;
                };
                let mut granted = 0;
                for position in open.iter().rev() {
                    granted += planner.grant_on(*position, head, offered - granted);
                    if granted == offered {
                        break;
                    }
                }
                let shapes = needs(planner.job(head.job_id())).0;
                while open
                    .pop_if(|at| {
                        !shapes
                            .iter()
                            .any(|shape| shape.fits(&planner.workers[*at].free))
                    })
                    .is_some()
                {}
                granted
            });
        }
    }

    /// Grants up to `most` tasks on one worker, and returns their number.
    fn grant_on(&mut self, position: usize, head: &Head<'s>, most: u64) -> u64 {
        let requirements = &*head.bucket.requirements;
        let worker = &self.workers[position];
        let fits = |shape: &Shape| {
            shape.fits(&worker.free)
                && worker.could_hold(requirements, shape)
                && self.allowance(head, shape) > 0
        };
        let Some(alternative) = requirements.shapes.iter().position(fits) else {
            return 0;
        };
        let job = self.contender(head.job_id(), requirements);
        let shape = &requirements.shapes[alternative];
        let most = most
            .min(self.allowance(head, shape))
            .min(self.tasks_left as u64) as usize;
        let mut count = 0;
        while count < most && self.has_capacity(&job, &self.workers[position], shape) {
            let worker = &mut self.workers[position];
            worker.free.subtract(shape);
            worker.leases += 1;
            count += 1;
        }
        self.hand_out(head, &[(position, count)], alternative, false)
    }
}
