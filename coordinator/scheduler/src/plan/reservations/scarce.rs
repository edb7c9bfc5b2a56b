//! Jobs whose workers are *scarce*: a pool must start them, or only some of the grid's will do. Later jobs can keep such a
//! job's limit full on other workers, so that the limit and a worker are never free together. It therefore reserves
//! whichever it gets first.

use std::rc::Rc;

use super::{Choice, Clock, Contender, PlannedReservation, Stage, Start};
use crate::{
    State,
    plan::{Planner, Worker},
    resources::{
        pools::{Machine, Pool, avoided_pools},
        requirements::Requirements,
        session::WorkerDescriptor,
    },
};

/// The machines that a group of a pool may still deliver.
#[derive(Debug)]
pub(super) struct ComingMachines<'s> {
    pool: &'s str,
    worker: WorkerDescriptor,
    has_known_size: bool,
    count: u64,
    /// The log time at which the pool's newest machine with a worker was requested.
    delivered_ms: u64,
}

/// What the pools that suit a job can do for it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PoolProspect {
    /// The job's tasks that fit on the machines which boot or may be started.
    pub tasks: u64,
    /// The log time at which the newest machine with a worker was requested.
    pub delivered_ms: u64,
}

impl<'s> Planner<'s> {
    /// The room of a job that waits for a pool: its part of the limits, until a time that nobody knows.
    pub(super) fn parts_until_machine(&self, holder: &Contender) -> Option<Choice> {
        let awaits_pool = self.follows_age(holder)
            && self.is_limited(holder)
            && self.can_get_machine(holder)
            && !self.has_free_worker(holder);
        awaits_pool.then(|| Choice::without_workers(Start::UNKNOWN))
    }

    /// Whether a job must reserve a busy worker, because later jobs would take its part of the limits meanwhile.
    pub(super) fn needs_parts_until_worker(&mut self, holder: &Contender) -> bool {
        self.follows_age(holder)
            && self.is_limited(holder)
            && self.awaits_particular_worker(holder)
            && !self.can_get_machine(holder)
            && self.shares_limit(holder, Stage::Workers)
    }

    /// Whether a job that waits for the limit of a stage is to reserve a free worker, which a later job could leave idle.
    pub(super) fn needs_worker_until_parts(&mut self, holder: &Contender, stage: Stage) -> bool {
        let own_tasks = u64::from(self.job(holder.job).counts.active());
        let fills_queue = own_tasks >= self.load_of(holder.queue()).running;
        if !self.follows_age(holder) || (fills_queue && stage != Stage::Licenses) {
            return false;
        }

        self.has_free_worker(holder)
            && self.has_unsuited_worker(holder)
            && self.is_next_for_limit(holder, stage)
            && self.is_overtaken(holder, stage)
    }

    /// A worker for the time at which the job's part of the limits returns; `None` if later jobs don't have that part.
    pub(super) fn worker_until_parts(
        &mut self,
        holder: &Contender<'s>,
        stage: Stage,
        clock: &Clock,
        earlier: &[Rc<PlannedReservation>],
    ) -> Option<Choice> {
        let ends = self.ends_within_limits(holder, clock);
        if self.stage_before_lending(holder, 0, &ends) != Stage::Workers {
            return None;
        }

        let sites = self.sites_to_reserve(holder, stage, earlier, None)?;
        let chosen = self.choose(holder, clock, &sites, None)?;
        let start = self.start_within_limits(holder, stage..=Stage::Workers, clock, ends);
        Some(chosen.after(start))
    }

    /// Whether no job that has workers comes first for the limit of a stage. The part that comes free next is enough for one.
    fn is_next_for_limit(&self, holder: &Contender, stage: Stage) -> bool {
        !self.reserving.held.iter().any(|other| {
            other.holder.job != holder.job
                && other.stage == stage
                && stage.is_shared(holder, self.job(other.holder.job))
                && !self.outranks(holder, &other.holder)
                && self.has_workers_for(&other.holder)
        })
    }

    /// Whether a later job waits for the limit of a stage too, and could use it on a worker that doesn't suit the holder.
    fn is_overtaken(&mut self, holder: &Contender, stage: Stage) -> bool {
        self.spend_steps_on_buckets();

        for rival in self.rivals(holder, stage) {
            let is_later = if rival.queue() == holder.queue() {
                holder.turn < rival.turn
            } else {
                self.is_queue_served_before(holder.queue(), rival.queue())
            };
            if !is_later || !stage.is_shared(holder, self.job(rival.job)) {
                continue;
            }

            self.spend_steps(self.workers.len());
            let mut unsuited = self.unsuited_workers(holder);
            if unsuited.any(|worker| worker.is_reservable_for(rival.requirements)) {
                return true;
            }
        }
        false
    }

    /// Whether only some workers suit a job, and none of them runs its tasks. The end of its own task would free both a
    /// worker and a part.
    pub(super) fn awaits_particular_worker(&self, holder: &Contender) -> bool {
        !self.runs_task(holder.job) && self.has_unsuited_worker(holder)
    }

    /// Whether a job runs a task, or gets one in this plan.
    pub(super) fn runs_task(&self, job_id: u64) -> bool {
        self.job(job_id).counts.active() > 0 || self.has_placed_tasks(job_id)
    }

    fn has_unsuited_worker(&self, holder: &Contender) -> bool {
        self.unsuited_workers(holder).next().is_some()
    }

    fn unsuited_workers(&self, holder: &Contender) -> impl Iterator<Item = &Worker<'s>> {
        let joined = &self.workers[..self.expected().start];
        joined
            .iter()
            .filter(|worker| !worker.is_reservable_for(holder.requirements))
    }

    pub(super) fn has_free_worker(&self, holder: &Contender) -> bool {
        self.free_slots(holder).next().is_some()
    }

    /// For each worker on which a job's task could start now: the number of its tasks that fit there.
    pub(super) fn free_slots(&self, holder: &Contender) -> impl Iterator<Item = u64> {
        let requirements = holder.requirements;
        self.workers.iter().filter_map(move |worker| {
            if !requirements.fit_into(&worker.free) || !worker.is_reservable_for(requirements) {
                return None;
            }

            let mut shapes = requirements.shapes.iter();
            let shape = shapes.find(|shape| self.has_capacity(holder, worker, shape))?;
            Some(shape.times(&worker.free))
        })
    }

    fn can_get_machine(&self, holder: &Contender) -> bool {
        let prospect = self.pool_prospect(holder.requirements);
        prospect.is_some_and(|prospect| prospect.tasks > 0)
    }

    /// Whether pools suit a job, and each of their groups that does suits the `other` job too.
    pub(super) fn needs_machines_of(&self, job: &Contender, other: &Contender) -> bool {
        let suits = |job: &Contender, machines: &ComingMachines| {
            self.tasks_on(job.requirements, machines).is_some()
        };

        let coming = self.coming().iter();
        let mut suitable = coming.filter(|machines| suits(job, machines)).peekable();
        suitable.peek().is_some() && suitable.all(|machines| suits(other, machines))
    }

    fn coming(&self) -> &[ComingMachines<'s>] {
        self.reserving
            .coming
            .get_or_init(|| coming_machines(self.state))
    }

    /// The number of tasks that fit on a group's coming machines; `None` if the group doesn't suit them.
    fn tasks_on(&self, requirements: &Requirements, machines: &ComingMachines) -> Option<u64> {
        let capacity = &machines.worker.capacity;
        let shape = requirements.shape_on(&machines.worker)?;

        if capacity.gpus > 0 && shape.gpus == 0 {
            let sizes = self.reserving.sizes.get_or_init(|| self.state.sizes());
            if avoided_pools(sizes, requirements).contains(&machines.pool) {
                return None;
            }
        }

        let slots = if machines.has_known_size {
            shape.times(capacity)
        } else {
            1
        };
        Some(machines.count.saturating_mul(slots))
    }

    /// `None` if no pool suits these requirements.
    pub(super) fn pool_prospect(&self, requirements: &Requirements) -> Option<PoolProspect> {
        let tasks_on = |machines: &ComingMachines| self.tasks_on(requirements, machines);

        let mut prospect = None;
        for groups in self.coming().chunk_by(|one, other| one.pool == other.pool) {
            // The groups of a pool share its places.
            let Some(tasks) = groups.iter().filter_map(tasks_on).max() else {
                continue;
            };

            let sum: &mut PoolProspect = prospect.get_or_insert_default();
            sum.tasks = sum.tasks.saturating_add(tasks);
            sum.delivered_ms = sum.delivered_ms.max(groups[0].delivered_ms);
        }
        prospect
    }
}

fn coming_machines(state: &State) -> Vec<ComingMachines<'_>> {
    let capacity = state.pool_capacity();

    let mut coming = Vec::new();
    for (name, pool) in &state.pools {
        let delivered_ms = delivered_ms(pool);

        for group in &pool.groups {
            // A machine that never joined is about to be replaced. Its job must not lose its age meanwhile.
            let is_open =
                |machine: &&Machine| machine.group == group.name && !has_delivered(machine);
            let open_places = pool.machines.values().filter(is_open).count() as u64;
            let free_places = u64::from(capacity.machines(name, pool, group));

            coming.push(ComingMachines {
                pool: name,
                worker: pool.next_worker(name, group),
                has_known_size: group.machine.is_some(),
                count: (free_places + open_places).min(pool.max.into()),
                delivered_ms,
            });
        }
    }
    coming
}

fn delivered_ms(pool: &Pool) -> u64 {
    let delivered = pool.machines.values().filter(|one| has_delivered(one));
    delivered.map(|one| one.since_ms).max().unwrap_or_default()
}

fn has_delivered(machine: &Machine) -> bool {
    machine.joined && !machine.retired
}
