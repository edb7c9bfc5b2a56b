//! The choice of victims: on which workers room is cheapest to make, and whom to evict there.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
};

use proto::v1::AttemptKey;

use crate::{
    State,
    plan::worker::Worker,
    resources::shape::Shape,
    sharing::preemption::{EvictionRight, RemainingLoad, Victim},
};

/// The possible victims on all workers, and what earlier claims of this plan have taken.
#[derive(Debug)]
pub(super) struct Search<'s> {
    /// In the order in which they are taken; a position here identifies a victim.
    candidates: Vec<Candidate<'s>>,
    /// For each worker, its candidates in that order.
    by_worker: Vec<Vec<usize>>,
    selection: VictimSelection<'s>,
    now_ms: u64,
    /// The number of leases that were looked at.
    pub leases: u64,
}

#[derive(Debug)]
struct Candidate<'s> {
    victim: Victim<'s>,
    harm: EvictionCost,
    /// The positions of the workers on which it frees room.
    workers: Vec<usize>,
}

/// The cost of an eviction. The cheapest sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct EvictionCost {
    /// The log time from which the eviction is allowed, at the earliest now.
    ready_ms: u64,
    started: bool,
    tier: i32,
    priority: i32,
}

/// The state that a choice of victims changes. A trial works on a copy.
#[derive(Debug, Clone)]
struct VictimSelection<'s> {
    capacities: Vec<WorkerCapacity>,
    taken: BTreeSet<usize>,
    staying: RemainingLoad<'s>,
}

#[derive(Debug, Clone, Copy, Default)]
struct WorkerCapacity {
    free: Shape,
    /// The room that victims will free.
    leaving: Shape,
    claimed: Shape,
}

impl WorkerCapacity {
    fn total(&self) -> Shape {
        let mut total = self.free;
        total.add(&self.leaving);
        total
    }
}

/// The capacity that a claimant needs, and the tasks that it may evict.
#[derive(Debug)]
pub(super) struct CapacityRequest<'w> {
    pub shape: Shape,
    pub grounds: EvictionRight<'w>,
    pub ancestors: &'w BTreeSet<(u64, u32)>,
}

/// Room for one task on one worker. The best offer is the least.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Offer {
    /// The harm to the worst affected victim.
    harm: Option<EvictionCost>,
    attempts: usize,
    /// The victims, the last to be taken first.
    victims: Vec<usize>,
    worker: usize,
}

/// Capacity for some tasks of one job.
#[derive(Debug, Default)]
pub(super) struct FoundCapacity {
    /// The position of the worker of each task.
    pub workers: Vec<usize>,
    pub victims: Vec<AttemptKey>,
    /// The attempts that are stopped, with each node of a multi-node job.
    pub attempts: usize,
    /// The log time at which the end of a protection allows more.
    pub later_ms: Option<u64>,
}

impl<'s> Search<'s> {
    pub fn new(state: &'s State, workers: &[Worker]) -> Self {
        let positions: BTreeMap<u64, usize> = workers
            .iter()
            .map(|worker| worker.session)
            .zip(0..)
            .collect();
        let mut capacities = vec![WorkerCapacity::default(); workers.len()];
        let mut candidates = Vec::new();
        let mut leases = 0;
        let mut multi_node = BTreeSet::new();
        for (worker, capacity) in workers.iter().zip(&mut capacities) {
            let Some(session) = state.sessions.get(&worker.session) else {
                continue;
            };
            capacity.leaving = state.leaving(session).0;
            leases += session.holds.leases.len() as u64;
            for &(id, ordinal) in &session.holds.leases {
                if multi_node.contains(&id) {
                    continue;
                }
                let Some(victim) = state.victim(id, ordinal) else {
                    continue;
                };
                if victim.job.settings.nodes() > 1 {
                    multi_node.insert(id);
                }
                let harm = EvictionCost {
                    ready_ms: victim.safe_until_ms.max(state.time_ms),
                    started: victim.lease.start_ms.is_some() && victim.lease.kill.is_none(),
                    tier: victim.queue.policy.tier,
                    priority: victim.job.settings.priority,
                };
                let workers = victim
                    .leases()
                    .filter_map(|(_, lease)| positions.get(&lease.session).copied())
                    .collect();
                candidates.push(Candidate {
                    victim,
                    harm,
                    workers,
                });
            }
        }
        candidates.sort_unstable_by_key(|Candidate { victim, harm, .. }| {
            (
                *harm,
                Reverse((
                    victim.lease.granted_index,
                    victim.key.job_id,
                    victim.key.ordinal,
                )),
            )
        });
        let mut by_worker = vec![Vec::new(); workers.len()];
        for (position, candidate) in candidates.iter().enumerate() {
            candidate
                .workers
                .iter()
                .for_each(|worker| by_worker[*worker].push(position));
        }
        let selection = VictimSelection {
            capacities,
            taken: BTreeSet::new(),
            staying: RemainingLoad::of(state),
        };
        Self {
            candidates,
            by_worker,
            selection,
            now_ms: state.time_ms,
            leases,
        }
    }

    /// Sets the capacity that is free on a worker by now, claimed or not, and the room that is claimed there.
    pub fn set_capacity(&mut self, worker: usize, free: Shape, claimed: Shape) {
        let capacity = &mut self.selection.capacities[worker];
        (capacity.free, capacity.claimed) = (free, claimed);
    }

    /// Makes room for up to `most` tasks on the `eligible` workers.
    pub fn for_tasks(
        &mut self,
        request: &CapacityRequest,
        eligible: &[usize],
        most: usize,
    ) -> FoundCapacity {
        let mut selection = self.selection.clone();
        let mut offers = self.offers(&mut selection, request, eligible);
        let mut found = FoundCapacity::default();
        let mut victims = Vec::new();
        while found.workers.len() < most
            && let Some(offer) = self.best(&mut selection, request, &mut offers)
        {
            found.later_ms = offer
                .harm
                .map(|harm| harm.ready_ms)
                .filter(|ready_ms| *ready_ms > self.now_ms);
            if found.later_ms.is_some() {
                break;
            }
            let changed = self.accept(&mut selection, request, &offer);
            let changed: Vec<usize> = changed
                .into_iter()
                .filter(|at| eligible.binary_search(at).is_ok())
                .collect();
            offers.extend(self.offers(&mut selection, request, &changed));
            found.workers.push(offer.worker);
            victims.extend(offer.victims);
        }
        self.put_back(&mut selection, &found.workers, &mut victims);
        self.commit(selection, &victims, found)
    }

    /// Makes room for `nodes` tasks on as many workers of one of the `groups`, or for none.
    pub fn for_nodes(
        &mut self,
        request: &CapacityRequest,
        groups: &[Vec<usize>],
        nodes: usize,
    ) -> FoundCapacity {
        let trials = groups
            .iter()
            .filter(|group| group.len() >= nodes)
            .filter_map(|group| {
                let mut selection = self.selection.clone();
                let mut offers = self.offers(&mut selection, request, group);
                let mut unused = BTreeSet::from_iter(group.clone());
                let mut workers = Vec::new();
                let mut victims = Vec::new();
                while workers.len() < nodes {
                    let offer = self.best(&mut selection, request, &mut offers)?;
                    if unused.remove(&offer.worker) {
                        let changed = self.accept(&mut selection, request, &offer);
                        let changed: Vec<usize> = changed
                            .into_iter()
                            .filter(|at| unused.contains(at))
                            .collect();
                        offers.extend(self.offers(&mut selection, request, &changed));
                        workers.push(offer.worker);
                        victims.extend(offer.victims);
                    }
                }
                self.put_back(&mut selection, &workers, &mut victims);
                Some((
                    self.harm(&victims),
                    self.attempts(&victims),
                    selection,
                    workers,
                    victims,
                ))
            });
        match trials.min_by_key(|(harm, attempts, ..)| (*harm, *attempts)) {
            None => FoundCapacity::default(),
            Some((Some(harm), ..)) if harm.ready_ms > self.now_ms => FoundCapacity {
                later_ms: Some(harm.ready_ms),
                ..FoundCapacity::default()
            },
            Some((.., selection, workers, victims)) => self.commit(
                selection,
                &victims,
                FoundCapacity {
                    workers,
                    ..FoundCapacity::default()
                },
            ),
        }
    }

    fn commit(
        &mut self,
        selection: VictimSelection<'s>,
        victims: &[usize],
        found: FoundCapacity,
    ) -> FoundCapacity {
        self.selection = selection;
        let keys = victims
            .iter()
            .map(|at| self.candidates[*at].victim.key)
            .collect();
        FoundCapacity {
            victims: keys,
            attempts: self.attempts(victims),
            ..found
        }
    }

    fn offers(
        &self,
        selection: &mut VictimSelection<'s>,
        request: &CapacityRequest,
        workers: &[usize],
    ) -> BinaryHeap<Reverse<Offer>> {
        workers
            .iter()
            .filter_map(|worker| self.offer(selection, request, *worker))
            .map(Reverse)
            .collect()
    }

    /// Takes out the best offer. An offer may be stale, since victims elsewhere used up what a guarantee can spare.
    fn best(
        &self,
        selection: &mut VictimSelection<'s>,
        request: &CapacityRequest,
        offers: &mut BinaryHeap<Reverse<Offer>>,
    ) -> Option<Offer> {
        loop {
            let Reverse(known) = offers.pop()?;
            match self.offer(selection, request, known.worker) {
                Some(current) if current <= known => return Some(current),
                current => offers.extend(current.map(Reverse)),
            }
        }
    }

    /// The cheapest way to make room for one more task on a worker. It leaves the selection as it was.
    fn offer(
        &self,
        selection: &mut VictimSelection<'s>,
        request: &CapacityRequest,
        worker: usize,
    ) -> Option<Offer> {
        selection.capacities[worker].claimed.add(&request.shape);
        let mut victims = Vec::new();
        for &at in &self.by_worker[worker] {
            let capacity = &selection.capacities[worker];
            let victim = &self.candidates[at].victim;
            if capacity.claimed.fits(&capacity.total()) {
                break;
            }
            let usable = capacity
                .claimed
                .lacking(&capacity.total())
                .any(|resource| victim.shape().amount(resource) > 0)
                && request
                    .grounds
                    .hold_against(&victim.job.settings.queue, victim.queue)
                && !victim.is_among(request.ancestors);
            if usable && self.take(selection, at) {
                victims.push(at);
            }
        }
        let fits = selection.capacities[worker]
            .claimed
            .fits(&selection.capacities[worker].total());
        if fits {
            self.put_back(selection, &[worker], &mut victims);
        }
        victims.iter().for_each(|at| self.spare(selection, *at));
        selection.capacities[worker]
            .claimed
            .subtract(&request.shape);
        fits.then(|| Offer {
            harm: self.harm(&victims),
            attempts: self.attempts(&victims),
            victims,
            worker,
        })
    }

    /// Enters a current offer in the selection; returns the workers whose room has changed.
    fn accept(
        &self,
        selection: &mut VictimSelection<'s>,
        request: &CapacityRequest,
        offer: &Offer,
    ) -> BTreeSet<usize> {
        selection.capacities[offer.worker]
            .claimed
            .add(&request.shape);
        let mut changed = BTreeSet::from([offer.worker]);
        for at in &offer.victims {
            assert!(
                self.take(selection, *at),
                "the offer was made from this selection"
            );
            changed.extend(&self.candidates[*at].workers);
        }
        changed
    }

    /// Spares every victim without which the claims on `workers` still fit, the most valuable first. The others are left
    /// in that order.
    fn put_back(
        &self,
        selection: &mut VictimSelection<'s>,
        workers: &[usize],
        victims: &mut Vec<usize>,
    ) {
        victims.sort_unstable_by_key(|at| Reverse(*at));
        victims.retain(|at| {
            let Candidate {
                victim,
                workers: freed,
                ..
            } = &self.candidates[*at];
            let needed = freed
                .iter()
                .filter(|worker| workers.contains(worker))
                .any(|worker| {
                    let capacity = &selection.capacities[*worker];
                    !capacity
                        .claimed
                        .fits(&capacity.total().less(&victim.shape()))
                });
            if !needed {
                self.spare(selection, *at);
            }
            needed
        });
    }

    /// Evicts a candidate in the selection, unless it is taken already or its queue's guarantee forbids it.
    fn take(&self, selection: &mut VictimSelection<'s>, at: usize) -> bool {
        let Candidate {
            victim, workers, ..
        } = &self.candidates[at];
        if selection.taken.contains(&at) || !selection.staying.remove(victim) {
            return false;
        }
        workers
            .iter()
            .for_each(|worker| selection.capacities[*worker].leaving.add(&victim.shape()));
        selection.taken.insert(at)
    }

    /// Undoes [`Self::take`].
    fn spare(&self, selection: &mut VictimSelection<'s>, at: usize) {
        let Candidate {
            victim, workers, ..
        } = &self.candidates[at];
        workers.iter().for_each(|worker| {
            selection.capacities[*worker]
                .leaving
                .subtract(&victim.shape())
        });
        selection.staying.put_back(victim);
        selection.taken.remove(&at);
    }

    fn harm(&self, victims: &[usize]) -> Option<EvictionCost> {
        victims.iter().map(|at| self.candidates[*at].harm).max()
    }

    fn attempts(&self, victims: &[usize]) -> usize {
        victims
            .iter()
            .map(|at| self.candidates[*at].workers.len())
            .sum()
    }
}
