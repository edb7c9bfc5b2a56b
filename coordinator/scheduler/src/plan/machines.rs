//! A pool's demand for more machines, found by planning as if they had already joined.

use std::{collections::BTreeSet, iter::repeat_n};

use proto::internal::{GrantRun, OrdinalRange};

use super::{Cursor, Planner, purchase::Purpose};
use crate::{
    State,
    job::Job,
    resources::{
        pools::{Group, Machine, Pool, PoolCapacity, avoided_pools},
        requirements::Requirements,
        session::WorkerDescriptor,
        shape::Shape,
    },
    state::indexes::Bucket,
};

/// Steps of one such plan, beside one look at each worker.
const BUDGET: usize = 6_000;
/// The most buckets, and the most jobs, whose work is added up.
const MAX_SUMMED_ITEMS: usize = 1_000;
/// The assumed run time of a task of which nothing is known: 10 minutes.
pub(super) const UNKNOWN_MS: u64 = 600_000;

/// The demand of the queued tasks on one group of a pool.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Demand {
    /// For each further machine that would start something at once: when its first job was submitted, by the wall clock.
    pub machines: Vec<i64>,
    /// The number of these machines whose first job could evict other tasks, and so doesn't wait in a backlog.
    pub urgent: u32,
    /// The cost of the computation, in steps of the planner.
    pub steps: usize,
}

/// Machines that a cheaper group could use and doesn't start yet. No other group is to start machines for their tasks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deferred {
    /// Name of the pool.
    pub pool: String,
    /// Name of the group.
    pub group: String,
    /// The number of machines.
    pub machines: u32,
}

/// The workers that deferred machines would have.
struct DeferredWorkers {
    descriptor: WorkerDescriptor,
    count: usize,
}

/// The result of a plan with machines that haven't joined.
struct TrialPlan {
    grants: Vec<GrantRun>,
    /// The cost of the plan.
    steps: usize,
}

/// The capacity in which a task that is being evicted could start again.
struct VictimSlot {
    /// The worker's position.
    worker: usize,
    shape: Shape,
}

impl State {
    /// The machines of a pool's group, `most` at most, that would start a task for which neither the workers that are `heard`
    /// nor the machines that boot or are `deferred` have room. A group whose size is unknown is asked for one machine.
    /// Tasks that are being evicted count as queued. Multi-node jobs are left to [`Self::gang_demand`].
    ///
    /// The cost is that of two plans at most, however many tasks are queued.
    pub fn demand(
        &self,
        heard: &BTreeSet<u64>,
        deferred: &[Deferred],
        name: &str,
        group: &str,
        most: u32,
    ) -> Demand {
        let Some(pool) = self.pools.get(name) else {
            return Demand::default();
        };
        let Some(group) = pool.group(group) else {
            return Demand::default();
        };
        let new_machines = if group.machine.is_some() {
            most
        } else {
            most.min(1)
        };
        let new_worker = pool.next_worker(name, group);

        let booting = self.booting();
        let deferred_groups = deferred_workers(self, deferred);
        let deferred = deferred_groups
            .iter()
            .flat_map(|group| repeat_n(&group.descriptor, group.count));
        let booting_count: usize = booting.iter().map(|(_, machines)| machines.len()).sum();
        let first_new_session =
            self.next_session() + (booting_count + deferred.clone().count()) as u64;

        // The planner fills machines of pools one after the other, and takes the new ones last.
        let joining = deferred
            .clone()
            .chain(repeat_n(&new_worker, new_machines as usize));
        let with_new = Planner::filled(self, heard, &booting, joining).into_trial();
        let mut first_jobs = with_new.first_jobs_from(self, first_new_session);
        let mut steps = with_new.steps;

        // A job with a choice may take a new machine although it has capacity elsewhere.
        if first_jobs.iter().any(|job| might_prefer(job, &new_worker)) {
            let without_new = Planner::filled(self, heard, &booting, deferred).into_trial();
            steps += without_new.steps;
            let gained_tasks = with_new.tasks().saturating_sub(without_new.tasks());
            first_jobs.truncate(gained_tasks);
        }

        let urgent_jobs = first_jobs.iter().filter(|job| self.has_eviction_right(job));
        Demand {
            machines: first_jobs.iter().map(|job| job.created_ms).collect(),
            urgent: urgent_jobs.count() as u32,
            steps,
        }
    }

    /// A pool that is growing or could grow for a job, with its boot time.
    pub(crate) fn pool_that_grows_for(&self, job: &Job) -> Option<(&str, u64)> {
        let requirements = &*job.settings.requirements;
        let capacity = self.pool_capacity();
        let avoided = avoided_pools(&self.sizes(), requirements);

        for (name, pool) in &self.pools {
            let name = &**name;
            if !avoided.contains(&name) && can_grow_for(name, pool, &capacity, requirements) {
                return Some((name, pool.boot_ms));
            }
        }
        None
    }

    /// The queued tasks that a machine of a pool's group could run, and the milliseconds that it would need for them alone.
    /// The first 1,000 jobs are counted, and the time is extrapolated to the others.
    pub fn work_for_a_machine(&self, name: &str, group: &str, log_ms: u64) -> (u64, u64) {
        let Some(worker) = next_worker(self, name, group) else {
            return (0, 0);
        };

        let mut tasks = 0;
        let mut work_ms = 0u64;
        let mut counted_jobs = 0;
        let mut all_jobs = 0;
        for (bucket, line) in self.indexes.ready.iter().take(MAX_SUMMED_ITEMS) {
            let Some(slots) = slots_for(self, bucket, &worker) else {
                continue;
            };
            all_jobs += line.len() as u64;

            let sample = line.iter().take(MAX_SUMMED_ITEMS - counted_jobs);
            for job in sample.filter_map(|(_, id)| self.jobs.get(id)) {
                tasks += u64::from(job.counts.pending);
                work_ms = work_ms.saturating_add(queued_work_ms(job, log_ms) / slots);
                counted_jobs += 1;
            }
        }

        let all_work_ms = work_ms.saturating_mul(all_jobs) / (counted_jobs as u64).max(1);
        (tasks, all_work_ms)
    }
}

/// The worker that the next machine of a pool's group would have, if both exist.
fn next_worker(state: &State, name: &str, group: &str) -> Option<WorkerDescriptor> {
    let pool = state.pools.get(name)?;
    Some(pool.next_worker(name, pool.group(group)?))
}

fn deferred_workers(state: &State, deferred: &[Deferred]) -> Vec<DeferredWorkers> {
    let mut workers = Vec::new();
    for Deferred {
        pool,
        group,
        machines,
    } in deferred
    {
        if let Some(descriptor) = next_worker(state, pool, group) {
            workers.push(DeferredWorkers {
                descriptor,
                count: *machines as usize,
            });
        }
    }
    workers
}

/// Whether a job might take this worker rather than others, for an earlier alternative or a preferred label.
fn might_prefer(job: &Job, worker: &WorkerDescriptor) -> bool {
    let requirements = &job.settings.requirements;
    requirements.shapes.len() > 1 || requirements.preference_score(worker) > 0
}

/// Whether a pool's booting machines, and those that one group may still start, are enough for a task or for all nodes of a job.
fn can_grow_for(
    name: &str,
    pool: &Pool,
    capacity: &PoolCapacity,
    requirements: &Requirements,
) -> bool {
    let suited_groups: Vec<&Group> = pool
        .groups
        .iter()
        .filter(|group| {
            requirements
                .shape_on(&pool.next_worker(name, group))
                .is_some()
        })
        .collect();

    let startable_by_group = suited_groups
        .iter()
        .map(|group| capacity.machines(name, pool, group));
    let Some(startable) = startable_by_group.max() else {
        return false;
    };

    let booting = pool
        .machines
        .values()
        .filter(|machine| {
            machine.boots()
                && suited_groups
                    .iter()
                    .any(|group| group.name == machine.group)
        })
        .count();
    startable as usize + booting >= requirements.nodes.max(1) as usize
}

/// The number of a bucket's tasks that a worker could run at once. `None` if they can't run there, may not be granted now, or
/// are nodes of multi-node jobs.
fn slots_for(state: &State, bucket: &Bucket, worker: &WorkerDescriptor) -> Option<u64> {
    if bucket.requirements.nodes > 0 {
        return None;
    }
    let shape = bucket.requirements.shape_on(worker)?;

    let queue = state.queues.get(&bucket.queue)?;
    if queue.paused || state.awaits_publications(bucket) {
        return None;
    }
    Some(shape.times(&worker.capacity).max(1))
}

impl TrialPlan {
    /// The number of granted tasks.
    fn tasks(&self) -> usize {
        let ranges = self.grants.iter().filter_map(|run| run.tasks);
        ranges.map(|range| range.count as usize).sum()
    }

    /// The job of the first grant on each session from `first_session` on, in the order of the grants.
    fn first_jobs_from<'s>(&self, state: &'s State, first_session: u64) -> Vec<&'s Job> {
        let mut used_sessions = BTreeSet::new();
        let mut jobs = Vec::new();
        for run in &self.grants {
            if run.session >= first_session && used_sessions.insert(run.session) {
                jobs.extend(state.jobs.get(run.job_id));
            }
        }
        jobs
    }
}

impl<'s> Planner<'s> {
    /// A plan in which the booting machines, and after them some more, have joined.
    pub(super) fn filled(
        state: &'s State,
        heard: &BTreeSet<u64>,
        booting: &'s [(WorkerDescriptor, Vec<&Machine>)],
        more: impl Iterator<Item = &'s WorkerDescriptor>,
    ) -> Self {
        let booting_workers = booting
            .iter()
            .flat_map(|(descriptor, machines)| repeat_n(descriptor, machines.len()));
        let mut planner = Self::new(state, heard, 0);
        planner.add_workers(booting_workers.chain(more));
        planner.steps_left = BUDGET + planner.workers.len();

        planner.take_up_reservations();
        planner.give_credits();
        planner.serve_new_machines();

        let booting_machines = booting.iter().flat_map(|(_, machines)| machines);
        let purposes: Vec<Purpose> = planner
            .expected()
            .zip(booting_machines)
            .map(|(worker, machine)| Purpose {
                worker,
                job_ids: &machine.purpose,
            })
            .collect();
        planner.serve_purposes(&purposes);

        planner.serve_queues(&Cursor::default());
        planner
    }

    /// Ends a filled plan with grants for the tasks that are being evicted.
    fn into_trial(mut self) -> TrialPlan {
        self.place_victims();

        // Listing the workers has cost a step for each, outside the budget.
        let spent_steps = BUDGET + self.workers.len() - self.steps_left;
        TrialPlan {
            steps: self.workers.len() + spent_steps,
            grants: self.grants,
        }
    }

    /// Grants each task that is being evicted on the first worker with capacity, since it will soon be queued again.
    /// Returns the job of each task that finds none. Nodes of multi-node jobs are left out.
    pub(super) fn place_victims(&mut self) -> Vec<u64> {
        let state = self.state;
        let mut unplaced = Vec::new();

        // Tasks of one job are alike, so the search for the next one continues where the last one ended.
        let mut current_job = None;
        let mut search_from = 0;
        for (job_id, ordinal) in state.victims() {
            if current_job != Some(job_id) {
                if self.steps_left == 0 {
                    break;
                }
                self.spend_steps(1);
                current_job = Some(job_id);
                search_from = 0;
            }

            let requirements = &*self.job(job_id).settings.requirements;
            if requirements.nodes > 0 {
                continue;
            }

            if let Some(slot) = self.find_victim_slot(requirements, search_from) {
                search_from = slot.worker;
                self.grant_victim(job_id, ordinal, &slot);
            } else {
                search_from = self.workers.len();
                unplaced.push(job_id);
            }
        }
        unplaced
    }

    /// The first worker from position `from` on that has capacity for a task.
    fn find_victim_slot(&self, requirements: &Requirements, from: usize) -> Option<VictimSlot> {
        for (position, worker) in self.workers.iter().enumerate().skip(from) {
            let mut shapes = requirements.shapes.iter();
            if let Some(&shape) = shapes.find(|shape| worker.fits(requirements, shape))
                && requirements.unmet(worker.descriptor).is_none()
            {
                return Some(VictimSlot {
                    worker: position,
                    shape,
                });
            }
        }
        None
    }

    /// Adds a grant for a task that is being evicted. Its queue's load counts it already.
    fn grant_victim(&mut self, job_id: u64, ordinal: u32, slot: &VictimSlot) {
        let worker = &mut self.workers[slot.worker];
        worker.free = worker.free.less(&slot.shape);

        self.grants.push(GrantRun {
            session: worker.session,
            job_id,
            tasks: Some(OrdinalRange::run(ordinal, 1)),
            ..GrantRun::default()
        });
    }
}

/// The expected run time of a job's queued tasks, one after the other.
pub(super) fn queued_work_ms(job: &Job, log_ms: u64) -> u64 {
    u64::from(job.counts.pending).saturating_mul(run_time(job, log_ms))
}

/// A task's expected run time: the mean of those that ended, and before that at least as long as its first one has run.
pub(super) fn run_time(job: &Job, log_ms: u64) -> u64 {
    let total_ms = job.runs.run_ms;
    if let Some(mean_ms) = total_ms.checked_div(job.runs.ends.into()) {
        return mean_ms.max(1);
    }

    let first_lease = job.records.get_min().and_then(|(_, record)| record.lease());
    let running_ms = first_lease.map_or(0, |lease| log_ms.saturating_sub(lease.granted_ms));
    let guess_ms = running_ms.max(UNKNOWN_MS);

    match job.settings.requirements.time_limit_ms {
        0 => guess_ms,
        limit_ms => limit_ms.min(guess_ms),
    }
}
