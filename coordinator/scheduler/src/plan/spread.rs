//! The placement of tasks of one shape: on the most preferred workers, and among them on the one with the greatest free
//! share, so that load is even; or with the least, so that whole workers come free. Machines of pools have an order of
//! their own (module `packing`).

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BinaryHeap},
};

use proto::v1::Placement;

use super::{
    Worker, WorkerLifetime,
    packing::{FreeCapacity, Packing},
};
use crate::resources::{requirements::Requirements, shape::Shape};

/// A heap of the workers that one shape fits, the best first. An entry goes stale when other shapes are placed on its
/// worker, and is reinserted when popped. (When packing, such a worker is found a little late, which only makes the
/// packing slightly worse.)
#[derive(Debug)]
pub(super) struct Spread {
    heap: BinaryHeap<Entry>,
    machines: Packing,
    placement: Placement,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Entry {
    preference_score: usize,
    /// Free share; negated when packing.
    share: f64,
    leases: usize,
    worker: usize,
}

impl Eq for Entry {}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_liking = self
            .preference_score
            .cmp(&other.preference_score)
            .then(self.share.total_cmp(&other.share));
        by_liking
            .then(other.leases.cmp(&self.leases))
            .then(other.worker.cmp(&self.worker))
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Machines of pools are filled one after the other, and last: so no more of them are started or kept than are needed.
fn share(worker: &Worker, placement: Placement) -> f64 {
    if worker.lifetime != WorkerLifetime::Fixed || placement == Placement::Pack {
        -worker.share()
    } else {
        worker.share()
    }
}

impl Spread {
    pub fn new(
        workers: &[Worker],
        requirements: &Requirements,
        shape: &Shape,
        placement: Placement,
    ) -> Self {
        let fitting = workers.iter().enumerate().filter(|(_, worker)| {
            // The cheapest question first: most workers are full most of the time.
            shape.fits(&worker.free)
                && requirements.unmet(worker.descriptor).is_none()
                && worker.fits(requirements, shape)
        });
        let mut entries = Vec::new();
        let mut capacities = Vec::new();
        for (position, worker) in fitting {
            let preference_score = requirements.preference_score(worker.descriptor);
            if worker.lifetime == WorkerLifetime::Pooled {
                capacities.push(FreeCapacity::new(position, worker, shape, preference_score));
            } else {
                entries.push(Entry {
                    preference_score,
                    share: share(worker, placement),
                    leases: worker.leases,
                    worker: position,
                });
            }
        }
        Self {
            heap: entries.into(),
            machines: Packing::new(capacities),
            placement,
        }
    }

    /// A spread over the sessions that hold inputs, in which a worker is liked for how much it holds. A job's own preferences
    /// weigh more: a holder that meets fewer of them than the best worker with room is left out.
    pub fn of_holders(
        &self,
        workers: &[Worker],
        requirements: &Requirements,
        held_mib: &BTreeMap<u64, u32>,
    ) -> Self {
        let best = self
            .heap
            .peek()
            .map(|top| top.preference_score)
            .max(self.machines.preference_score());
        let entry = |(session, mib): (&u64, &u32)| {
            let position = workers
                .binary_search_by_key(session, |worker| worker.session)
                .ok()?;
            let worker = &workers[position];
            let suits = requirements.unmet(worker.descriptor).is_none()
                && requirements.preference_score(worker.descriptor) >= best?;
            let share = share(worker, self.placement);
            suits.then_some(Entry {
                preference_score: *mib as usize,
                share,
                leases: worker.leases,
                worker: position,
            })
        };
        Self {
            heap: held_mib.iter().filter_map(entry).collect(),
            machines: Packing::new(Vec::new()),
            ..*self
        }
    }

    /// The approximate number of tasks that still fit, counted up to `most`.
    pub fn remaining_capacity(&self, workers: &[Worker], shape: &Shape, most: u64) -> u64 {
        let mut positions = self
            .heap
            .iter()
            .map(|entry| entry.worker)
            .chain(self.machines.workers());
        let add = |sum: u64, position: usize| {
            Some(sum.saturating_add(shape.times(&workers[position].free).max(1)))
                .filter(|sum| *sum < most)
        };
        positions.try_fold(0, add).unwrap_or(most)
    }

    /// Whether the shape fits no worker any more.
    pub fn is_empty(&self) -> bool {
        self.heap.is_empty() && self.machines.preference_score().is_none()
    }

    /// Takes room for `wanted` tasks, as far as there is any outside the `avoided` workers: (worker, how many), by worker.
    pub fn take(
        &mut self,
        workers: &mut [Worker],
        requirements: &Requirements,
        shape: &Shape,
        wanted: usize,
        avoided: &[usize],
    ) -> Vec<(usize, usize)> {
        let mut shares: Vec<(usize, usize)> = Vec::new();
        let mut left = wanted;
        let mut skipped_machines = Vec::new();
        let mut skipped_workers = Vec::new();
        while left > 0 {
            if let Some(capacity) = self.next_machine(workers, left) {
                if avoided.contains(&capacity.worker) {
                    skipped_machines.push(capacity);
                    continue;
                }
                let taken = self.fill(
                    capacity,
                    &mut workers[capacity.worker],
                    (requirements, shape),
                    left,
                );
                shares.extend((taken > 0).then_some((capacity.worker, taken)));
                left -= taken;
                continue;
            }
            let Some(top) = self.heap.pop() else { break };
            let worker = &mut workers[top.worker];
            if !worker.fits(requirements, shape) {
                continue;
            }
            if avoided.contains(&top.worker) {
                skipped_workers.push(top);
                continue;
            }
            let now = Entry {
                share: share(worker, self.placement),
                leases: worker.leases,
                ..top
            };
            if now < top {
                self.heap.push(now);
                continue;
            }
            worker.free = worker.free.less(shape);
            worker.leases += 1;
            shares.push((top.worker, 1));
            left -= 1;
            if worker.fits(requirements, shape) {
                self.heap.push(Entry {
                    share: share(worker, self.placement),
                    leases: worker.leases,
                    ..top
                });
            }
        }
        skipped_machines
            .into_iter()
            .for_each(|capacity| self.machines.push(capacity));
        self.heap.extend(skipped_workers);
        // One run of consecutive tasks per worker keeps the log entry small.
        shares.sort_unstable();
        shares.dedup_by(|next, kept| {
            let same = next.0 == kept.0;
            kept.1 += if same { next.1 } else { 0 };
            same
        });
        shares
    }

    /// The machine of a pool that is next, unless another worker comes before all of them.
    fn next_machine(&mut self, workers: &[Worker], tasks: usize) -> Option<FreeCapacity> {
        let preference_score = self.machines.preference_score()?;
        let is_before = |top: &Entry| {
            top.preference_score > preference_score
                || (top.preference_score == preference_score
                    && workers[top.worker].lifetime == WorkerLifetime::Fixed)
        };
        if self.heap.peek().is_some_and(is_before) {
            None
        } else {
            self.machines.pop(tasks as u64)
        }
    }

    /// Gives a machine up to `wanted` tasks, and returns how many. A machine whose room other shapes have changed
    /// is only sorted anew.
    fn fill(
        &mut self,
        capacity: FreeCapacity,
        worker: &mut Worker,
        (requirements, shape): (&Requirements, &Shape),
        wanted: usize,
    ) -> usize {
        let is_current = capacity
            == FreeCapacity::new(capacity.worker, worker, shape, capacity.preference_score);
        let mut taken = 0;
        while is_current && taken < wanted && worker.fits(requirements, shape) {
            worker.free = worker.free.less(shape);
            worker.leases += 1;
            taken += 1;
        }
        if worker.fits(requirements, shape) {
            self.machines.push(FreeCapacity::new(
                capacity.worker,
                worker,
                shape,
                capacity.preference_score,
            ));
        }
        taken
    }
}
