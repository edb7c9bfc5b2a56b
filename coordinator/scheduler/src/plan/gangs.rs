//! The placement of multi-node jobs. Such a job takes its turn in its queue like any other, and starts if one site (a
//! zone of a pool) has room for all its nodes. Otherwise it reserves workers (module `reservations`).

use std::{
    cell::OnceCell,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use proto::internal::GrantGang;

use super::{Planner, WorkerLifetime, lanes::Head};
use crate::{
    job::Job,
    resources::{
        requirements::{Constraint, Requirements},
        shape::Shape,
    },
};

/// A plan's state for multi-node jobs.
#[derive(Default)]
pub(super) struct Gangs<'s> {
    pub grants: Vec<GrantGang>,

    /// The pool and zone of the machines that were started for waiting jobs, by job.
    launches: OnceCell<BTreeMap<u64, (&'s str, &'s str)>>,
    pool_sizes: OnceCell<BTreeMap<&'s str, u32>>,
    /// Jobs that differ only in their number of nodes or their limits share one search for workers.
    sites: BTreeMap<Search<'s>, Rc<[Site<'s>]>>,
}

/// A node's size, queue and constraints.
type Search<'s> = (Shape, &'s str, &'s [Constraint]);

/// The workers of one pool and zone that could hold a node, busy or not.
#[derive(Debug, Clone)]
pub(super) struct Site<'s> {
    pub pool: &'s str,
    pub zone: &'s str,
    /// Positions among the planner's workers, in ascending order.
    pub workers: Vec<usize>,
}

/// The result of a multi-node job's turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GangOutcome {
    Started,
    /// The job waits and has a reservation, so the next job like it may find another pool.
    Reserved,
    /// The job waits, and so would the next job like it.
    Blocked,
}

impl<'s> Planner<'s> {
    /// Starts a multi-node job, or reserves workers for it.
    pub(super) fn serve_gang(&mut self, head: &Head<'s>) -> GangOutcome {
        let requirements = &*head.bucket.requirements;
        if self
            .pool_sizes()
            .values()
            .all(|most| *most < requirements.nodes)
        {
            return GangOutcome::Blocked;
        }
        // The job has claimed the room of evicted tasks.
        if self.pending(head) == 0 {
            return GangOutcome::Reserved;
        }
        if self.try_gang(head) {
            return GangOutcome::Started;
        }
        if self.preempt(head) || self.reserve(head) {
            GangOutcome::Reserved
        } else {
            GangOutcome::Blocked
        }
    }

    /// Starts a multi-node job if it has room. Returns whether it did.
    pub(super) fn try_gang(&mut self, head: &Head<'s>) -> bool {
        let requirements = &*head.bucket.requirements;
        // Counting spares most waiting jobs the matching of labels.
        let with_capacity = self
            .workers
            .iter()
            .filter(|worker| requirements.shape().fits(&worker.free))
            .count() as u64;
        if with_capacity.min(self.allowance(head, requirements.shape()))
            < u64::from(requirements.nodes)
        {
            return false;
        }
        let sites = self.sites(requirements);
        let placements = sites
            .iter()
            .filter_map(|site| self.free_workers(head, site));
        let cost = |workers: &Vec<usize>| {
            let preference_score: usize = workers
                .iter()
                .map(|at| requirements.preference_score(self.workers[*at].descriptor))
                .sum();
            (
                Reverse(preference_score),
                self.workers[workers[0]].lifetime != WorkerLifetime::Fixed,
            )
        };
        let Some(workers) = placements.min_by_key(cost) else {
            return false;
        };
        self.start_gang(head, &workers);
        true
    }

    /// Proposes the grant of a job's nodes to the workers at these positions, by rank.
    pub(super) fn start_gang(&mut self, head: &Head<'s>, workers: &[usize]) {
        let job_id = head.job_id();
        self.release(job_id);
        for at in workers {
            let worker = &mut self.workers[*at];
            worker.free = worker.free.less(head.bucket.requirements.shape());
            worker.leases += 1;
        }
        let sessions = workers.iter().map(|at| self.workers[*at].session).collect();
        self.gangs.grants.push(GrantGang { job_id, sessions });
        self.count_grants(head, workers.len() as u32, 0, false);
    }

    /// An upper bound on the number of workers that each pool has or could get.
    fn pool_sizes(&self) -> &BTreeMap<&'s str, u32> {
        self.gangs.pool_sizes.get_or_init(|| {
            let mut sizes: BTreeMap<_, _> = self
                .state
                .pools
                .iter()
                .map(|(name, pool)| (&**name, pool.most_machines()))
                .collect();
            self.workers
                .iter()
                .for_each(|worker| *sizes.entry(worker.descriptor.pool.as_str()).or_default() += 1);
            sizes
        })
    }

    /// The pool and zone in which machines were started for each job that waits for nodes.
    pub(super) fn launches(&self) -> &BTreeMap<u64, (&'s str, &'s str)> {
        let state = self.state;
        self.gangs.launches.get_or_init(|| {
            let machines = state.pools.values().flat_map(|pool| pool.machines.values());
            let jobs: BTreeSet<u64> = machines
                .filter_map(|machine| Some(machine.launch.as_ref()?.job_id))
                .collect();
            let waiting = jobs
                .into_iter()
                .filter(|id| state.jobs.get(*id).is_some_and(Job::awaits_nodes));
            waiting
                .filter_map(|id| Some((id, state.launch_for(id)?)))
                .collect()
        })
    }

    /// The sites with a worker that suits a node, and those whose pool might start one.
    pub(super) fn sites(&mut self, requirements: &'s Requirements) -> Rc<[Site<'s>]> {
        let search = || {
            self.steps_left = self.steps_left.saturating_sub(self.workers.len());
            let mut sites: BTreeMap<(&'s str, &'s str), Vec<usize>> = BTreeMap::new();
            for (at, worker) in self.workers.iter().enumerate() {
                let suits = worker.lifetime != WorkerLifetime::Expected
                    && requirements.shape_on(worker.descriptor).is_some();
                if suits || worker.lifetime == WorkerLifetime::Pooled {
                    sites
                        .entry((worker.descriptor.pool.as_str(), worker.descriptor.zone()))
                        .or_default()
                        .extend(suits.then_some(at));
                }
            }
            sites
                .into_iter()
                .map(|((pool, zone), workers)| Site {
                    pool,
                    zone,
                    workers,
                })
                .collect()
        };
        self.gangs
            .sites
            .entry((
                *requirements.shape(),
                &*requirements.queue,
                &*requirements.constraints,
            ))
            .or_insert_with(search)
            .clone()
    }

    /// A worker for each node, if the site has enough with room now. Preferred workers come first, then the least busy.
    fn free_workers(&self, head: &Head<'s>, site: &Site<'s>) -> Option<Vec<usize>> {
        let id = head.job_id();
        let requirements = &*head.bucket.requirements;
        let nodes = requirements.nodes as usize;
        if site.workers.len() < nodes {
            return None;
        }
        let job = self.contender(id, requirements);
        let has_capacity =
            |at: &usize| self.has_capacity(&job, &self.workers[*at], requirements.shape());
        let mut free: Vec<usize> = site.workers.iter().copied().filter(has_capacity).collect();
        if free.len() < nodes {
            return None;
        }
        free.sort_by_cached_key(|at| {
            (
                Reverse(requirements.preference_score(self.workers[*at].descriptor)),
                self.workers[*at].leases,
            )
        });
        free.truncate(nodes);
        Some(free)
    }
}
