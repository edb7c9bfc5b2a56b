//! The placement of multi-node jobs. Such a job takes its turn in its queue like any other, and starts if one site (a
//! zone of a pool) has room for all its nodes. Otherwise it reserves workers (module `reservations`).

use std::{
    cell::OnceCell,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use proto::internal::GrantGang;

use super::{
    Planner, WorkerLifetime,
    grants::{FIRST_ALTERNATIVE, GrantKind},
    lanes::Head,
};
use crate::{
    State,
    job::Job,
    resources::{
        requirements::{Constraint, Requirements},
        session::{Session, WorkerDescriptor},
        shape::Shape,
    },
};

/// A plan's state for multi-node jobs.
#[derive(Default)]
pub(super) struct Gangs<'s> {
    pub grants: Vec<GrantGang>,

    /// The site of the machines that were started for waiting jobs, by job.
    launches: OnceCell<BTreeMap<u64, SiteName<'s>>>,
    pool_sizes: OnceCell<BTreeMap<&'s str, u32>>,
    /// Jobs that differ only in their number of nodes or their limits share one search for workers.
    sites: BTreeMap<NodeNeeds<'s>, Rc<[Site<'s>]>>,
}

/// The requirements that decide which workers suit a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct NodeNeeds<'s> {
    shape: Shape,
    queue: &'s str,
    constraints: &'s [Constraint],
}

/// A zone of a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct SiteName<'s> {
    pub pool: &'s str,
    pub zone: &'s str,
}

impl<'s> SiteName<'s> {
    pub fn of_worker(descriptor: &'s WorkerDescriptor) -> Self {
        Self {
            pool: &descriptor.pool,
            zone: descriptor.zone(),
        }
    }

    /// The site in which machines were last started for a job.
    pub fn of_launch(state: &'s State, job_id: u64) -> Option<Self> {
        let (pool, zone) = state.launch_for(job_id)?;
        Some(Self { pool, zone })
    }
}

/// The workers of one pool and zone that could hold a node, busy or not.
#[derive(Debug, Clone)]
pub(super) struct Site<'s> {
    pub name: SiteName<'s>,
    /// Positions among the planner's workers, in ascending order.
    pub workers: Vec<usize>,
}

/// The rank of a set of workers for a job's nodes. The best is the least.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PlacementRank {
    preference_score: Reverse<usize>,
    uses_pool: bool,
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
    /// Starts a multi-node job, or claims or reserves workers for it.
    pub(super) fn serve_gang(&mut self, head: &Head<'s>) -> GangOutcome {
        let nodes = head.requirements().nodes;
        let exceeds_every_pool = self.pool_sizes().values().all(|size| *size < nodes);
        if exceeds_every_pool {
            return GangOutcome::Blocked;
        }

        // The job has claimed the capacity of evicted tasks.
        if self.pending(head) == 0 {
            return GangOutcome::Reserved;
        }

        if self.try_gang(head) {
            GangOutcome::Started
        } else if self.preempt(head) || self.reserve(head) {
            GangOutcome::Reserved
        } else {
            GangOutcome::Blocked
        }
    }

    /// Starts a multi-node job in the best site that has capacity for it now. Returns whether it did.
    pub(super) fn try_gang(&mut self, head: &Head<'s>) -> bool {
        let requirements = head.requirements();
        let shape = requirements.shape();
        let nodes = u64::from(requirements.nodes);

        // Counting spares most waiting jobs the matching of labels.
        let with_capacity = self
            .workers
            .iter()
            .filter(|worker| shape.fits(&worker.free))
            .count() as u64;
        let allowance = self.allowance(head, shape);
        if with_capacity < nodes || allowance < nodes {
            return false;
        }

        let sites = self.sites(requirements);
        let best = sites
            .iter()
            .filter_map(|site| self.free_workers(head, site))
            .min_by_key(|workers| self.placement_rank(requirements, workers));
        let Some(workers) = best else {
            return false;
        };

        self.start_gang(head, &workers);
        true
    }

    /// A worker for each node, if the site has enough with capacity now. Preferred workers come first, then the least busy.
    fn free_workers(&self, head: &Head<'s>, site: &Site<'s>) -> Option<Vec<usize>> {
        let requirements = head.requirements();
        let nodes = requirements.nodes as usize;
        if site.workers.len() < nodes {
            return None;
        }

        let contender = self.contender(head.job_id(), requirements);
        let mut free: Vec<usize> = site
            .workers
            .iter()
            .copied()
            .filter(|position| {
                self.has_capacity(&contender, &self.workers[*position], requirements.shape())
            })
            .collect();
        if free.len() < nodes {
            return None;
        }

        free.sort_by_cached_key(|position| {
            let worker = &self.workers[*position];
            let preference_score = requirements.preference_score(worker.descriptor);
            (Reverse(preference_score), worker.leases)
        });
        free.truncate(nodes);
        Some(free)
    }

    fn placement_rank(&self, requirements: &Requirements, workers: &[usize]) -> PlacementRank {
        let preference_score = workers
            .iter()
            .map(|position| requirements.preference_score(self.workers[*position].descriptor))
            .sum();

        PlacementRank {
            preference_score: Reverse(preference_score),
            uses_pool: self.workers[workers[0]].lifetime != WorkerLifetime::Fixed,
        }
    }

    /// Proposes the grant of a job's nodes to the workers at these positions, by rank, and ends the job's reservation.
    pub(super) fn start_gang(&mut self, head: &Head<'s>, workers: &[usize]) {
        let job_id = head.job_id();
        self.release(job_id);

        let mut sessions = Vec::with_capacity(workers.len());
        for position in workers {
            let worker = &mut self.workers[*position];
            worker.free = worker.free.less(head.requirements().shape());
            worker.leases += 1;
            sessions.push(worker.session);
        }

        self.gangs.grants.push(GrantGang { job_id, sessions });
        self.count_grants(
            head,
            workers.len() as u32,
            FIRST_ALTERNATIVE,
            GrantKind::Now,
        );
    }

    /// An upper bound on the number of workers that each pool has or could get.
    fn pool_sizes(&self) -> &BTreeMap<&'s str, u32> {
        self.gangs.pool_sizes.get_or_init(|| {
            let mut sizes = BTreeMap::new();
            for (name, pool) in &self.state.pools {
                sizes.insert(&**name, pool.most_machines());
            }
            for worker in &self.workers {
                *sizes.entry(worker.descriptor.pool.as_str()).or_default() += 1;
            }
            sizes
        })
    }

    /// The site in which machines were started for a job that waits for nodes.
    pub(super) fn launch_site(&self, job_id: u64) -> Option<SiteName<'s>> {
        let launches = self.gangs.launches.get_or_init(|| launch_sites(self.state));
        launches.get(&job_id).copied()
    }

    /// The sites with a worker that suits a node, and those whose pool might start one. Only the first search costs steps.
    pub(super) fn sites(&mut self, requirements: &'s Requirements) -> Rc<[Site<'s>]> {
        let needs = NodeNeeds {
            shape: *requirements.shape(),
            queue: &requirements.queue,
            constraints: &requirements.constraints,
        };
        if let Some(sites) = self.gangs.sites.get(&needs) {
            return sites.clone();
        }

        self.spend_steps(self.workers.len());
        let sites = self.find_sites(requirements);
        self.gangs.sites.insert(needs, sites.clone());
        sites
    }

    fn find_sites(&self, requirements: &Requirements) -> Rc<[Site<'s>]> {
        let mut workers_by_site: BTreeMap<SiteName<'s>, Vec<usize>> = BTreeMap::new();
        for (position, worker) in self.workers.iter().enumerate() {
            if worker.is_reservable_for(requirements) {
                let name = SiteName::of_worker(worker.descriptor);
                workers_by_site.entry(name).or_default().push(position);
            } else if worker.lifetime == WorkerLifetime::Pooled {
                // The pool might start a suitable machine in this zone.
                let name = SiteName::of_worker(worker.descriptor);
                workers_by_site.entry(name).or_default();
            }
        }

        workers_by_site
            .into_iter()
            .map(|(name, workers)| Site { name, workers })
            .collect()
    }
}

/// The site in which machines were started for each job that waits for nodes.
fn launch_sites(state: &State) -> BTreeMap<u64, SiteName<'_>> {
    let machines = state.pools.values().flat_map(|pool| pool.machines.values());
    let launched_jobs: BTreeSet<u64> = machines
        .filter_map(|machine| Some(machine.launch.as_ref()?.job_id))
        .collect();

    let mut sites = BTreeMap::new();
    for job_id in launched_jobs {
        if state.jobs.get(job_id).is_some_and(Job::awaits_nodes)
            && let Some(site) = SiteName::of_launch(state, job_id)
        {
            sites.insert(job_id, site);
        }
    }
    sites
}

/// Whether a session accepts tasks, is in this zone, and could hold a node if it were idle.
pub(super) fn suits_node(session: &Session, zone: &str, requirements: &Requirements) -> bool {
    session.accepts()
        && session.descriptor.zone() == zone
        && requirements.shape_on(&session.descriptor).is_some()
}
