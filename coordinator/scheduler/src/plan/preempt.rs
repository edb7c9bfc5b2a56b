//! Preemption in a plan: a task that fits nowhere claims room that evictions will free.
//!
//! A claimant counts as placed. Its room is not free for others, and it is part of its queue's load, its owner's quota and
//! the licenses in use, so that nothing can hold it back once its victims have stopped.

mod claims;
mod search;
mod shared_limit;

use std::collections::{BTreeMap, BTreeSet};

use proto::internal::{Preempt, preempt};

use self::search::{CapacityRequest, FoundCapacity, Search};
use super::{Planner, earliest, gangs::SiteName, grants::GrantKind, lanes::Head, worker::Worker};
use crate::{
    State,
    job::Job,
    limits,
    resources::{requirements::Requirements, shape::Shape},
    sharing::{
        preemption::EvictionRight,
        queue::{Load, Queue},
        reservations::Precedence,
    },
};

/// The pause after a search, in milliseconds, is the number of leases divided by this. It bounds the cost of claimants
/// that wait on a large grid.
const LEASES_PER_MS: u64 = 100;
/// A job waits this many boot times for a pool to grow, unless its queue sets the wait.
const BOOTS_BEFORE_EVICTION: u64 = 2;

/// A plan's part of preemption.
#[derive(Debug, Default)]
pub(super) struct Preempting<'s> {
    /// The log time from which the plan may look for victims; `None`: it proposes no eviction.
    search_from_ms: Option<u64>,
    search: Option<Search<'s>>,
    /// By the position of a worker.
    claimed: BTreeMap<usize, ClaimedCapacity>,
    /// The number of claims of each queue.
    claims: BTreeMap<&'s str, usize>,
    /// The tasks with grown memory that have a claim or a grant.
    pub placed: BTreeSet<(u64, u32)>,
    pub command: Preempt,
}

/// The capacity that is claimed on one worker.
#[derive(Debug, Clone, Copy, Default)]
struct ClaimedCapacity {
    total: Shape,
    /// The part that is free already. It doesn't count in the worker's free capacity.
    free: Shape,
}

impl Preempting<'_> {
    /// The log time before which the next plans should not search, if this one has.
    pub fn pause_until_ms(&self, now_ms: u64) -> Option<u64> {
        self.search
            .as_ref()
            .map(|search| now_ms + search.leases / LEASES_PER_MS)
    }
}

/// The tasks for which room is sought. They need not be submitted yet.
#[derive(Debug)]
pub(crate) struct Claimant<'c> {
    /// The job's id; 0 in a dry run.
    pub id: u64,
    pub queue: &'c str,
    pub requirements: &'c Requirements,
    /// The number of nodes of a multi-node job; otherwise 0 or 1.
    pub nodes: u32,
    /// The encoded spec.
    pub spec: &'c [u8],
}

impl<'c> Claimant<'c> {
    pub fn of(id: u64, job: &'c Job, requirements: &'c Requirements) -> Self {
        Self {
            id,
            queue: &job.settings.queue,
            requirements,
            nodes: job.settings.nodes(),
            spec: job.text.spec(),
        }
    }
}

/// The evictions that a plan would propose for a claimant, if it didn't have to wait for its turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Forecast {
    /// The tasks that would get room.
    pub tasks: usize,
    /// The attempts that would be evicted.
    pub victims: usize,
    /// The log time at which the end of a protection allows more.
    pub later_ms: Option<u64>,
}

impl State {
    /// Runs the planner's search for up to `most` tasks of a claimant.
    pub(crate) fn forecast_evictions(&self, claimant: &Claimant, most: u64) -> Forecast {
        let queue = &self.queues[claimant.queue];
        let mut planner = Planner::of_responsive(self);
        let mut forecast = Forecast::default();

        for shape in &claimant.requirements.shapes {
            let unplaced = most - forecast.tasks as u64;
            let allowed = queue.remaining_capacity(planner.load_of(claimant.queue), shape);

            for found in planner.find_capacity(claimant, shape, unplaced.min(allowed)) {
                for worker in &found.workers {
                    planner.withhold(*worker, shape);
                }
                forecast.tasks += found.workers.len();
                forecast.victims += found.attempts;
                forecast.later_ms = earliest(forecast.later_ms, found.later_ms);
            }
        }

        if forecast.tasks == 0 {
            planner.forecast_clearance(claimant, &mut forecast);
        }
        forecast
    }

    /// The log time before which a job evicts nobody, and the pool that is to grow for it until then.
    pub(crate) fn evicts_from(&self, job: &Job) -> (u64, Option<&str>) {
        let Some(since_ms) = job.waiting_since_ms() else {
            return (0, None);
        };

        if let Some(after_ms) = self.queues[&job.settings.queue].policy.after_ms {
            return (since_ms + after_ms, None);
        }

        match self.pool_that_grows_for(job) {
            Some((pool, boot_ms)) => (since_ms + BOOTS_BEFORE_EVICTION * boot_ms, Some(pool)),
            None => (0, None),
        }
    }
}

impl<'s> Planner<'s> {
    /// Lets this plan look for victims from a log time on.
    pub(super) fn allow_evictions(&mut self, from_ms: u64) {
        self.preempting.search_from_ms = Some(from_ms);
    }

    /// Claims capacity for the tasks of a head that fits nowhere. Returns whether all of them have a claim.
    pub(super) fn preempt(&mut self, head: &Head<'s>) -> bool {
        if !self.queue(head.bucket).may_evict {
            return false;
        }
        if self.pending(head) == 0 {
            return true;
        }
        if !self.may_search_for(head) {
            return false;
        }

        let job = self.job(head.job_id());
        self.claim_capacity(head, &Claimant::of(head.job_id(), job, head.requirements()));

        let all_have_claims = self.pending(head) == 0;
        if all_have_claims {
            self.release(head.job_id());
        }
        all_have_claims
    }

    /// Whether this plan may look for a head's victims. If only time is lacking, it sets that of the next plan.
    fn may_search_for(&mut self, head: &Head<'s>) -> bool {
        let Some(search_from_ms) = self.preempting.search_from_ms else {
            return false;
        };
        if !head.requirements().may_preempt() {
            return false;
        }
        // Released capacity may suffice. The next plan sees it, and follows at once.
        if !self.preempting.command.releases.is_empty() {
            return false;
        }

        let job = self.job(head.job_id());
        if self.has_untried_room(head.job_id(), head.requirements()) {
            return false;
        }

        let (evicts_from_ms, _) = self.state.evicts_from(job);
        let from_ms = search_from_ms.max(evicts_from_ms);
        if from_ms > self.state.time_ms {
            self.wake_at(Some(from_ms));
            return false;
        }
        true
    }

    /// Proposes evictions and claims for as many tasks of a head as it can, trying the alternatives in their order.
    fn claim_capacity(&mut self, head: &Head<'s>, claimant: &Claimant) {
        for (alternative, shape) in head.requirements().shapes.iter().enumerate() {
            let most = self
                .tasks_without_victims(head)
                .min(self.allowance(head, shape));
            for found in self.find_capacity(claimant, shape, most) {
                self.wake_at(found.later_ms);
                if !found.workers.is_empty() {
                    self.propose_claim(head, alternative, found);
                }
            }

            if self.fills_an_entry() {
                break;
            }
        }
    }

    /// The number of a head's queued tasks for which nothing is evicted yet, on a worker or under a shared limit.
    fn tasks_without_victims(&self, head: &Head<'s>) -> u64 {
        let mut tasks = self.pending(head);
        if self.is_clearing_for(head.job_id()) {
            tasks = tasks.saturating_sub(head.requirements().nodes.max(1));
        }
        tasks.into()
    }

    /// Proposes a claim with its evictions, and withholds its capacity from the rest of the plan.
    fn propose_claim(&mut self, head: &Head<'s>, alternative: usize, found: FoundCapacity) {
        let shape = &head.requirements().shapes[alternative];
        let mut sessions = Vec::with_capacity(found.workers.len());
        for &position in &found.workers {
            self.withhold(position, shape);
            sessions.push(self.workers[position].session);
        }

        self.count_claims(head, sessions.len(), alternative);
        self.preempting.command.claims.push(preempt::Claim {
            job_id: head.job_id(),
            sessions,
            alternative: alternative as u32,
            grown: head.grown,
            victims: found.victims,
            displaced: Vec::new(),
        });
    }

    /// Counts tasks with a claim as placed, and towards their queue's limit on claims.
    fn count_claims(&mut self, head: &Head<'s>, tasks: usize, alternative: usize) {
        self.count_load(head, tasks as u32, alternative, GrantKind::Now);
        *self.preempting.claims.entry(head.queue()).or_default() += tasks;
    }

    /// Whether the command is large enough. The next plan goes on.
    fn fills_an_entry(&self) -> bool {
        let claims = self.preempting.command.claims.iter();
        let size: usize = claims
            .map(|claim| claim.victims.len().max(claim.sessions.len()))
            .sum();
        size >= limits::VICTIMS_IN_AN_ENTRY / 2
    }

    /// Looks for capacity for up to `most` tasks: first for those within their queue's guarantee, then for the others.
    fn find_capacity(
        &mut self,
        claimant: &Claimant,
        shape: &Shape,
        most: u64,
    ) -> Vec<FoundCapacity> {
        let state = self.state;
        let queue = &state.queues[claimant.queue];
        let mut load = *self.load_of(claimant.queue);
        let mut tasks_left = most.min(self.claims_left(claimant.queue)) as u32;
        let mut all_found = Vec::new();

        while tasks_left >= claimant.nodes.max(1) && !self.fills_an_entry() {
            let tasks = if claimant.nodes > 1 {
                claimant.nodes
            } else {
                tasks_with_same_grounds(queue, &load, shape, tasks_left)
            };
            load = load.with(shape, tasks);

            let grounds = EvictionRight::new(claimant.queue, queue, &load, shape);
            if !has_queue_to_evict_from(state, &grounds) {
                break;
            }

            // In later rounds, the search already knows what it has claimed itself.
            if all_found.is_empty() {
                self.prepare_search();
            }
            let request = CapacityRequest {
                shape: *shape,
                grounds,
                ancestors: &state.ancestors(claimant.spec),
            };
            let found = self.search(claimant, &request, tasks as usize);

            let is_complete = found.workers.len() == tasks as usize;
            all_found.push(found);
            if !is_complete {
                break;
            }
            tasks_left -= tasks;
        }
        all_found
    }

    /// The number of further claims that a queue may have.
    fn claims_left(&self, queue: &str) -> u64 {
        let claims = self
            .preempting
            .claims
            .get(queue)
            .copied()
            .unwrap_or_default();
        limits::CLAIMS_OF_A_QUEUE.saturating_sub(claims) as u64
    }

    /// Lists the possible victims, once in a plan, and tells the search each worker's present capacity.
    fn prepare_search(&mut self) {
        let Preempting {
            search, claimed, ..
        } = &mut self.preempting;
        let search = search.get_or_insert_with(|| Search::new(self.state, &self.workers));

        for (position, worker) in self.workers.iter().enumerate() {
            let on_worker = claimed.get(&position).copied().unwrap_or_default();
            let mut free = worker.free;
            free.add(&on_worker.free);
            search.set_capacity(position, free, on_worker.total);
        }
    }

    /// Chooses workers and victims for up to `tasks` single tasks, or for all nodes of a multi-node job in one site.
    fn search(
        &mut self,
        claimant: &Claimant,
        request: &CapacityRequest,
        tasks: usize,
    ) -> FoundCapacity {
        self.spend_steps(self.workers.len());
        let eligible: Vec<usize> = (0..self.workers.len())
            .filter(|position| self.is_eligible(&self.workers[*position], claimant, request))
            .collect();

        let search = self.preempting.search.as_mut().expect("it was prepared");
        if claimant.nodes <= 1 {
            return search.for_tasks(request, &eligible, tasks);
        }

        let sites = group_by_site(&self.workers, eligible);
        search.for_nodes(request, &sites, tasks)
    }

    /// Whether a claimant could run on a worker, and takes precedence over any job for which the worker is reserved.
    fn is_eligible(&self, worker: &Worker, claimant: &Claimant, request: &CapacityRequest) -> bool {
        if !worker.could_hold(claimant.requirements, &request.shape) {
            return false;
        }

        for reserved in &worker.reserved {
            if reserved.admits(claimant.requirements) {
                continue;
            }

            let mut contender = self.contender(claimant.id, claimant.requirements);
            contender.standing = Precedence {
                guaranteed: request.grounds.guaranteed,
                tier: request.grounds.tier,
            };
            if !self.passes(&contender, &reserved.reservation) {
                return false;
            }
        }
        true
    }

    /// Keeps other tasks out of a claim's capacity.
    fn withhold(&mut self, position: usize, shape: &Shape) {
        let worker = &mut self.workers[position];
        let claimed = self.preempting.claimed.entry(position).or_default();
        claimed.total.add(shape);

        // The claims get the free capacity first, and other tasks the rest.
        let mut all_free = worker.free;
        all_free.add(&claimed.free);
        worker.free = all_free.less(&claimed.total);
        claimed.free = all_free.less(&worker.free);

        // Tasks that were granted ahead would start as soon as a victim has stopped.
        worker.sated = true;
    }
}

/// The number of the next `most` tasks that stay within their queue's guarantee, or all of them if none does.
fn tasks_with_same_grounds(queue: &Queue, load: &Load, shape: &Shape, most: u32) -> u32 {
    let guaranteed = (1..=most)
        .take_while(|tasks| queue.is_guaranteed(&load.with(shape, *tasks), shape))
        .last();
    guaranteed.unwrap_or(most)
}

/// Whether the grounds hold against some queue that has running tasks.
fn has_queue_to_evict_from(state: &State, grounds: &EvictionRight) -> bool {
    let mut queues = state.queues.iter();
    queues.any(|(name, queue)| queue.load.running > 0 && grounds.hold_against(name, queue))
}

/// Splits the positions of workers by their sites, in the order of the sites' names.
fn group_by_site(workers: &[Worker], positions: Vec<usize>) -> Vec<Vec<usize>> {
    let mut by_site: BTreeMap<SiteName, Vec<usize>> = BTreeMap::new();
    for position in positions {
        let site = SiteName::of_worker(workers[position].descriptor);
        by_site.entry(site).or_default().push(position);
    }
    by_site.into_values().collect()
}
