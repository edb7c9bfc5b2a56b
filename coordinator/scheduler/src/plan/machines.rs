//! A pool's demand for more machines, found by planning as if they had already joined.

use std::{collections::BTreeSet, iter::repeat_n, sync::Arc};

use proto::internal::{GrantRun, OrdinalRange};

use super::{Cursor, Planner, Worker};
use crate::{
    State,
    job::Job,
    resources::{
        pools::{Group, Machine, Pool, avoided_pools},
        session::WorkerDescriptor,
    },
};

/// Steps of one such plan, beside one look at each worker.
const BUDGET: usize = 6_000;
/// The most buckets, and the most jobs, whose work is added up.
const MAX_SUMMED_ITEMS: usize = 1_000;
/// The assumed run time of a task of which nothing is known: 10 minutes.
const UNKNOWN_MS: u64 = 600_000;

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
        let found = self
            .pools
            .get(name)
            .and_then(|pool| Some((pool, pool.group(group)?)));
        let Some((pool, group)) = found else {
            return Demand::default();
        };
        let most = if group.machine.is_none() {
            most.min(1)
        } else {
            most
        } as usize;
        let booting = self.booting();
        let next = pool.next_worker(name, group);
        let deferred = deferred.iter().filter_map(|some| {
            let pool = self.pools.get(&*some.pool)?;
            Some((
                pool.next_worker(&some.pool, pool.group(&some.group)?),
                some.machines as usize,
            ))
        });
        let deferred: Vec<_> = deferred.collect();
        let deferred = deferred
            .iter()
            .flat_map(|(descriptor, count)| repeat_n(descriptor, *count));
        let expected = booting
            .iter()
            .map(|(_, machines)| machines.len())
            .sum::<usize>()
            + deferred.clone().count();
        let first_new = self.next_session() + expected as u64;
        // The planner fills machines of pools one after the other, and takes the new ones last.
        let (grants, mut steps) = Planner::filled(
            self,
            heard,
            &booting,
            deferred.clone().chain(repeat_n(&next, most)),
        )
        .into_grants();
        let mut used = BTreeSet::new();
        let firsts = grants
            .iter()
            .filter(|run| run.session >= first_new && used.insert(run.session));
        let mut firsts: Vec<&Job> = firsts.filter_map(|run| self.jobs.get(run.job_id)).collect();
        // A job with a choice may take a new machine although it has room elsewhere.
        if firsts.iter().any(|job| {
            job.settings.requirements.shapes.len() > 1
                || job.settings.requirements.preference_score(&next) > 0
        }) {
            let (without, more_steps) =
                Planner::filled(self, heard, &booting, deferred).into_grants();
            steps += more_steps;
            firsts.truncate(tasks(&grants).saturating_sub(tasks(&without)));
        }
        let urgent = firsts
            .iter()
            .filter(|job| self.has_eviction_right(job))
            .count() as u32;
        Demand {
            machines: firsts.iter().map(|job| job.created_ms).collect(),
            urgent,
            steps,
        }
    }

    /// A pool that is growing or could grow for a job, with its boot time.
    pub(crate) fn pool_that_grows_for(&self, job: &Job) -> Option<(&str, u64)> {
        let requirements = &*job.settings.requirements;
        let needed = job.settings.requirements.nodes.max(1) as usize;
        let capacity = self.pool_capacity();
        let avoided = avoided_pools(&self.sizes(), requirements);
        let grows = |(name, pool): &(&Arc<str>, &Pool)| {
            let suits = |group: &&Group| {
                requirements
                    .shape_on(&pool.next_worker(name, group))
                    .is_some()
            };
            let groups: Vec<&Group> = pool.groups.iter().filter(suits).collect();
            let booting = pool
                .machines
                .values()
                .filter(|one| one.boots() && groups.iter().any(|group| group.name == one.group));
            let capacity = groups
                .iter()
                .map(|group| capacity.machines(name, pool, group) as usize)
                .max();
            !avoided.contains(&&***name)
                && capacity.is_some_and(|capacity| capacity + booting.count() >= needed)
        };
        self.pools
            .iter()
            .find(grows)
            .map(|(name, pool)| (&**name, pool.boot_ms))
    }

    /// The queued tasks that a machine of a pool's group could run, and the milliseconds that it would need for them alone.
    /// The first 1,000 jobs are counted, and the time is extrapolated to the others.
    pub fn work_for_a_machine(&self, name: &str, group: &str, log_ms: u64) -> (u64, u64) {
        let next = self
            .pools
            .get(name)
            .and_then(|pool| Some(pool.next_worker(name, pool.group(group)?)));
        let Some(next) = next else { return (0, 0) };
        let lines =
            self.indexes
                .ready
                .iter()
                .take(MAX_SUMMED_ITEMS)
                .filter_map(|(bucket, line)| {
                    let at_once = bucket
                        .requirements
                        .shape_on(&next)
                        .filter(|_| bucket.requirements.nodes == 0)?
                        .times(&next.capacity)
                        .max(1);
                    (!self.queues.get(&bucket.queue)?.paused && !self.awaits_publications(bucket))
                        .then_some((line, at_once))
                });
        let mut tasks = 0;
        let mut work_ms = 0u64;
        let mut weighed = 0;
        let mut jobs = 0;
        for (line, at_once) in lines {
            jobs += line.len() as u64;
            for job in line
                .iter()
                .take(MAX_SUMMED_ITEMS - weighed)
                .filter_map(|(_, id)| self.jobs.get(id))
            {
                let pending = u64::from(job.counts.pending);
                tasks += pending;
                work_ms =
                    work_ms.saturating_add(pending.saturating_mul(run_time(job, log_ms)) / at_once);
                weighed += 1;
            }
        }
        (
            tasks,
            work_ms.saturating_mul(jobs) / (weighed as u64).max(1),
        )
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
        let mut planner = Self::new(state, heard, 0);
        planner.add_workers(
            booting
                .iter()
                .flat_map(|(descriptor, machines)| repeat_n(descriptor, machines.len()))
                .chain(more),
        );
        planner.steps_left = BUDGET + planner.workers.len();
        planner.take_up_reservations();
        planner.serve_new_machines();
        let purposes = booting
            .iter()
            .flat_map(|(_, machines)| machines)
            .map(|machine| &*machine.purpose);
        planner.serve_purposes(&planner.expected().zip(purposes).collect::<Vec<_>>());
        planner.fill(&Cursor::default());
        planner
    }

    /// The grants of a filled plan, with those for the tasks that are being evicted, and its steps.
    fn into_grants(mut self) -> (Vec<GrantRun>, usize) {
        self.place_victims();
        (
            self.grants,
            2 * self.workers.len() + BUDGET - self.steps_left,
        )
    }

    /// Grants each task that is being evicted on the first worker with room, since it will soon be queued again.
    /// Returns the job of each task that finds none.
    pub(super) fn place_victims(&mut self) -> Vec<u64> {
        let state = self.state;
        let mut unplaced = Vec::new();
        // Tasks of one job are alike, so the search for the next one continues where the last one ended.
        let mut last_job = 0;
        let mut from = 0;
        for (job_id, ordinal) in state.victims() {
            let requirements = &*self.job(job_id).settings.requirements;
            if std::mem::replace(&mut last_job, job_id) != job_id {
                if self.steps_left == 0 {
                    break;
                }
                from = 0;
                self.steps_left -= 1;
            }
            let fits = |(position, worker): (usize, &Worker)| {
                let shape = requirements
                    .shapes
                    .iter()
                    .find(|shape| worker.fits(requirements, shape))?;
                (requirements.nodes == 0 && requirements.unmet(worker.descriptor).is_none())
                    .then_some((position, *shape))
            };
            let found = self.workers.iter().enumerate().skip(from).find_map(fits);
            from = found.map_or(self.workers.len(), |(position, _)| position);
            if let Some((position, shape)) = found {
                let worker = &mut self.workers[position];
                worker.free = worker.free.less(&shape);
                let tasks = Some(OrdinalRange::run(ordinal, 1));
                self.grants.push(GrantRun {
                    session: worker.session,
                    job_id,
                    tasks,
                    ..GrantRun::default()
                });
            } else if requirements.nodes == 0 {
                unplaced.push(job_id);
            }
        }
        unplaced
    }
}

fn tasks(grants: &[GrantRun]) -> usize {
    grants
        .iter()
        .filter_map(|run| run.tasks)
        .map(|tasks| tasks.count as usize)
        .sum()
}

/// A task's expected run time: the mean of those that ended, and before that at least as long as its first one has run.
pub(super) fn run_time(job: &Job, log_ms: u64) -> u64 {
    if let Some(mean_ms) = { job.runs.run_ms }.checked_div(job.runs.ends.into()) {
        return mean_ms.max(1);
    }
    let first = job.records.get_min().and_then(|(_, record)| record.lease());
    let guess_ms = first
        .map_or(0, |lease| log_ms.saturating_sub(lease.granted_ms))
        .max(UNKNOWN_MS);
    match job.settings.requirements.time_limit_ms {
        0 => guess_ms,
        limit_ms => limit_ms.min(guess_ms),
    }
}
