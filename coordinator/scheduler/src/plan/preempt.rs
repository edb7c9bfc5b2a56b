//! Preemption in a plan: a task that fits nowhere claims room that evictions will free.
//!
//! A claimant counts as placed. Its room is not free for others, and it is part of its queue's load, its owner's quota and
//! the licenses in use, so that nothing can hold it back once its victims have stopped.

mod claims;
mod search;

use std::collections::{BTreeMap, BTreeSet};

use proto::internal::{Preempt, preempt};

use self::search::{CapacityRequest, FoundCapacity, Search};
use super::{
    Planner,
    lanes::Head,
    reservations::Contender,
    worker::{ReservedCapacity, Worker},
};
use crate::{
    State,
    job::Job,
    limits,
    resources::{requirements::Requirements, shape::Shape},
    sharing::{preemption::EvictionRight, reservations::Precedence},
};

/// The pause after a search, in milliseconds, is the number of leases divided by this. It bounds the cost of claimants
/// that wait on a large grid.
const LEASES_PER_MS: u64 = 100;

/// A plan's part of preemption.
#[derive(Debug, Default)]
pub(super) struct Preempting<'s> {
    /// The log time from which the plan may look for victims; `None`: it proposes no eviction.
    search_from_ms: Option<u64>,
    search: Option<Search<'s>>,
    /// By the position of a worker: the room that is claimed there, and the part of it that is free already.
    held: BTreeMap<usize, (Shape, Shape)>,
    /// The number of claims of each queue.
    claims: BTreeMap<&'s str, usize>,
    /// The tasks with grown memory that have a claim or a grant.
    pub placed: BTreeSet<(u64, u32)>,
    pub command: Preempt,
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
        let mut planner = Planner::of_responsive(self);
        let mut forecast = Forecast::default();
        for shape in &claimant.requirements.shapes {
            let queue = &self.queues[claimant.queue];
            let most = (most - forecast.tasks as u64)
                .min(queue.remaining_capacity(&planner.loads[claimant.queue].0, shape));
            for found in planner.find_capacity(claimant, shape, most) {
                found
                    .workers
                    .iter()
                    .for_each(|worker| planner.withhold(*worker, shape));
                forecast.tasks += found.workers.len();
                forecast.victims += found.attempts;
                forecast.later_ms = forecast.later_ms.into_iter().chain(found.later_ms).min();
            }
        }
        forecast
    }

    /// The log time before which a job evicts nobody, and the pool that is to grow for it until then.
    pub(crate) fn evicts_from(&self, job: &Job) -> (u64, Option<&str>) {
        let Some(since_ms) = job.waiting_since_ms() else {
            return (0, None);
        };
        match self.queues[&job.settings.queue].policy.after_ms {
            Some(after_ms) => (since_ms + after_ms, None),
            None => self
                .pool_that_grows_for(job)
                .map_or((0, None), |(pool, boot_ms)| {
                    (since_ms + 2 * boot_ms, Some(pool))
                }),
        }
    }
}

impl<'s> Planner<'s> {
    /// Lets this plan look for victims from a log time on.
    pub(super) fn allow_evictions(&mut self, from_ms: u64) {
        self.preempting.search_from_ms = Some(from_ms);
    }

    /// Claims room for the tasks of a head that fits nowhere. Returns whether all of them have a claim.
    pub(super) fn preempt(&mut self, head: &Head<'s>) -> bool {
        let name = &*head.bucket.queue;
        if !self.queue(head.bucket).may_evict {
            return false;
        }
        if self.pending(head) == 0 {
            return true;
        }
        // Released room may suffice. The next plan sees it, and follows at once.
        let search_from_ms = self
            .preempting
            .search_from_ms
            .filter(|_| self.preempting.command.releases.is_empty());
        let Some(search_from_ms) = search_from_ms else {
            return false;
        };
        let id = head.job_id();
        let job = self.job(head.job_id());
        let from_ms = search_from_ms.max(self.state.evicts_from(job).0);
        if from_ms > self.state.time_ms {
            self.wake_at(Some(from_ms));
            return false;
        }
        let claimant = Claimant::of(id, job, &head.bucket.requirements);
        for (alternative, shape) in head.bucket.requirements.shapes.iter().enumerate() {
            let most = u64::from(self.pending(head)).min(self.allowance(head, shape));
            for found in self.find_capacity(&claimant, shape, most) {
                self.wake_at(found.later_ms);
                if found.workers.is_empty() {
                    continue;
                }
                found
                    .workers
                    .iter()
                    .for_each(|worker| self.withhold(*worker, shape));
                self.count_load(head, found.workers.len() as u32, alternative, false);
                *self.preempting.claims.entry(name).or_default() += found.workers.len();
                self.preempting.command.claims.push(preempt::Claim {
                    job_id: id,
                    sessions: found
                        .workers
                        .iter()
                        .map(|worker| self.workers[*worker].session)
                        .collect(),
                    alternative: alternative as u32,
                    grown: head.grown,
                    victims: found.victims,
                });
            }
            if self.fills_an_entry() {
                break;
            }
        }
        if self.pending(head) == 0 {
            self.release(id);
        }
        self.pending(head) == 0
    }

    /// Whether the command is large enough. The next plan goes on.
    fn fills_an_entry(&self) -> bool {
        let size = |claim: &preempt::Claim| claim.victims.len().max(claim.sessions.len());
        self.preempting
            .command
            .claims
            .iter()
            .map(size)
            .sum::<usize>()
            >= limits::VICTIMS_IN_AN_ENTRY / 2
    }

    /// Looks for room for up to `most` tasks: first for those within their queue's guarantee, then for the others.
    fn find_capacity(
        &mut self,
        claimant: &Claimant,
        shape: &Shape,
        most: u64,
    ) -> Vec<FoundCapacity> {
        let state = self.state;
        let queue = &state.queues[claimant.queue];
        let claims = self
            .preempting
            .claims
            .get(claimant.queue)
            .copied()
            .unwrap_or_default();
        let mut left = most.min(limits::CLAIMS_OF_A_QUEUE.saturating_sub(claims) as u64) as u32;
        let mut load = self.loads[claimant.queue].0;
        let mut all = Vec::new();
        while left >= claimant.nodes.max(1) && !self.fills_an_entry() {
            let guaranteed = (1..=left)
                .take_while(|count| queue.is_guaranteed(&load.with(shape, *count), shape))
                .last();
            let count = if claimant.nodes > 1 {
                claimant.nodes
            } else {
                guaranteed.unwrap_or(left)
            };
            let grounds =
                EvictionRight::new(claimant.queue, queue, &load.with(shape, count), shape);
            if !state
                .queues
                .iter()
                .any(|(name, other)| other.load.running > 0 && grounds.hold_against(name, other))
            {
                break;
            }
            let request = CapacityRequest {
                shape: *shape,
                grounds,
                ancestors: &state.ancestors(claimant.spec),
            };
            let found = self.search(claimant, &request, count as usize, all.is_empty());
            let is_complete = found.workers.len() == count as usize;
            all.push(found);
            if !is_complete {
                break;
            }
            (left, load) = (left - count, load.with(shape, count));
        }
        all
    }

    /// `is_first`: the workers' rooms have changed since the last search, other than by that search.
    fn search(
        &mut self,
        claimant: &Claimant,
        request: &CapacityRequest,
        count: usize,
        is_first: bool,
    ) -> FoundCapacity {
        self.steps_left = self.steps_left.saturating_sub(self.workers.len());
        let is_eligible = |at: &usize| self.is_eligible(&self.workers[*at], claimant, request);
        let eligible: Vec<usize> = (0..self.workers.len()).filter(is_eligible).collect();
        let Self {
            state,
            workers,
            preempting: Preempting { search, held, .. },
            ..
        } = self;
        let search = search.get_or_insert_with(|| Search::new(state, workers));
        for (at, worker) in workers.iter().enumerate().filter(|_| is_first) {
            let (claimed, mut free) = held.get(&at).copied().unwrap_or_default();
            free.add(&worker.free);
            search.set_capacity(at, free, claimed);
        }
        if claimant.nodes <= 1 {
            return search.for_tasks(request, &eligible, count);
        }
        let mut zones: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for at in eligible {
            zones
                .entry((&workers[at].descriptor.pool, workers[at].descriptor.zone()))
                .or_default()
                .push(at);
        }
        search.for_nodes(request, &zones.into_values().collect::<Vec<_>>(), count)
    }

    /// Whether a claimant could run on a worker, and takes precedence over any job for which the worker is reserved.
    fn is_eligible(&self, worker: &Worker, claimant: &Claimant, request: &CapacityRequest) -> bool {
        let is_open = |kept: &ReservedCapacity| {
            let standing = Precedence {
                guaranteed: request.grounds.guaranteed,
                tier: request.grounds.tier,
            };
            kept.admits(claimant.requirements)
                || self.passes(
                    &Contender {
                        standing,
                        ..self.contender(claimant.id, claimant.requirements)
                    },
                    &kept.reservation,
                )
        };
        worker.could_hold(claimant.requirements, &request.shape)
            && worker.reserved.iter().all(is_open)
    }

    /// Keeps other tasks out of a claim's room.
    fn withhold(&mut self, at: usize, shape: &Shape) {
        let worker = &mut self.workers[at];
        let (claimed, free) = self.preempting.held.entry(at).or_default();
        claimed.add(shape);
        free.add(&worker.free);
        worker.free = free.less(claimed);
        free.subtract(&worker.free);
        // Tasks that were granted ahead would start as soon as a victim has stopped.
        worker.sated = true;
    }
}
