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
    grants::Allotment,
    lanes::Head,
    packing::{FreeCapacity, Packing},
};
use crate::resources::{requirements::Requirements, shape::Shape};

/// The tasks that share a [`Spread`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SpreadKey<'s> {
    queue: &'s str,
    requirements: &'s Requirements,
    /// The position of the shape among the alternatives.
    alternative: usize,
}

impl<'s> SpreadKey<'s> {
    pub fn new(head: &Head<'s>, alternative: usize) -> Self {
        Self {
            queue: head.queue(),
            requirements: head.requirements(),
            alternative,
        }
    }
}

/// A heap of the workers that one shape fits, the best first. An entry goes stale when other shapes are placed on its
/// worker, and is reinserted when popped. (When packing, such a worker is found a little late, which only makes the
/// packing slightly worse.)
#[derive(Debug)]
pub(super) struct Spread {
    heap: BinaryHeap<Entry>,
    machines: Packing,
    placement: Placement,
}

/// A worker as it was when it was last looked at. The best entry is the greatest.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Entry {
    preference_score: usize,
    /// Free share; negated when packing.
    share: f64,
    leases: usize,
    worker: usize,
}

impl Entry {
    fn new(
        position: usize,
        worker: &Worker,
        preference_score: usize,
        placement: Placement,
    ) -> Self {
        // Machines of pools are filled one after the other, and last: so no more of them are started or kept than are needed.
        let is_packed = worker.lifetime != WorkerLifetime::Fixed || placement == Placement::Pack;
        let share = if is_packed {
            -worker.free_share()
        } else {
            worker.free_share()
        };

        Self {
            preference_score,
            share,
            leases: worker.leases,
            worker: position,
        }
    }

    /// This entry with the worker's present load.
    fn refreshed(&self, worker: &Worker, placement: Placement) -> Self {
        Self::new(self.worker, worker, self.preference_score, placement)
    }
}

impl Eq for Entry {}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        let more_preferred = self.preference_score.cmp(&other.preference_score);
        let greater_share = self.share.total_cmp(&other.share);
        let fewer_leases = other.leases.cmp(&self.leases);
        let older_session = other.worker.cmp(&self.worker);

        more_preferred
            .then(greater_share)
            .then(fewer_leases)
            .then(older_session)
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Spread {
    pub fn new(
        workers: &[Worker],
        requirements: &Requirements,
        shape: &Shape,
        placement: Placement,
    ) -> Self {
        let mut entries = Vec::new();
        let mut machines = Vec::new();
        for (position, worker) in workers.iter().enumerate() {
            // The cheapest question first: most workers are full most of the time.
            let fits = shape.fits(&worker.free)
                && requirements.unmet(worker.descriptor).is_none()
                && worker.fits(requirements, shape);
            if !fits {
                continue;
            }

            let preference_score = requirements.preference_score(worker.descriptor);
            if worker.lifetime == WorkerLifetime::Pooled {
                machines.push(FreeCapacity::new(position, worker, shape, preference_score));
            } else {
                entries.push(Entry::new(position, worker, preference_score, placement));
            }
        }

        Self {
            heap: entries.into(),
            machines: Packing::new(machines),
            placement,
        }
    }

    /// A spread over the sessions that hold inputs, in which a worker's score is how much it holds. A job's own preferences
    /// weigh more: a holder that meets fewer of them than the best worker with capacity is left out.
    pub fn of_holders(
        &self,
        workers: &[Worker],
        requirements: &Requirements,
        held_mib: &BTreeMap<u64, u32>,
    ) -> Self {
        let best_score = self.best_preference_score();

        let mut entries = Vec::new();
        for (session, mib) in held_mib {
            let Ok(position) = workers.binary_search_by_key(session, |worker| worker.session)
            else {
                continue;
            };
            let worker = &workers[position];
            if requirements.unmet(worker.descriptor).is_some() {
                continue;
            }

            let score = requirements.preference_score(worker.descriptor);
            if best_score.is_some_and(|best| score >= best) {
                entries.push(Entry::new(position, worker, *mib as usize, self.placement));
            }
        }

        Self {
            heap: entries.into(),
            machines: Packing::new(Vec::new()),
            placement: self.placement,
        }
    }

    /// The score of the most preferred worker or machine; `None` if the spread is empty.
    fn best_preference_score(&self) -> Option<usize> {
        let of_workers = self.heap.peek().map(|top| top.preference_score);
        of_workers.max(self.machines.preference_score())
    }

    /// The approximate number of tasks that still fit, counted up to `most`.
    pub fn remaining_capacity(&self, workers: &[Worker], shape: &Shape, most: u64) -> u64 {
        let in_heap = self.heap.iter().map(|entry| entry.worker);

        let mut tasks = 0u64;
        for position in in_heap.chain(self.machines.workers()) {
            let on_worker = shape.times(&workers[position].free).max(1);
            tasks = tasks.saturating_add(on_worker);
            if tasks >= most {
                return most;
            }
        }
        tasks
    }

    /// Whether the shape fits no worker any more.
    pub fn is_empty(&self) -> bool {
        self.heap.is_empty() && self.machines.preference_score().is_none()
    }

    /// Takes capacity for `wanted` tasks, as far as there is any outside the `avoided` workers. Returns one allotment for each
    /// worker that gets tasks.
    pub fn take(
        &mut self,
        workers: &mut [Worker],
        requirements: &Requirements,
        shape: &Shape,
        wanted: usize,
        avoided: &[usize],
    ) -> Vec<Allotment> {
        let mut allotments = Vec::new();
        let mut left = wanted;
        let mut skipped_machines = Vec::new();
        let mut skipped_workers = Vec::new();

        while left > 0 {
            let allotment = if let Some(machine) = self.pop_machine(workers, left) {
                if avoided.contains(&machine.worker) {
                    skipped_machines.push(machine);
                    continue;
                }
                self.fill_machine(machine, workers, requirements, shape, left)
            } else if let Some(entry) = self.heap.pop() {
                if !workers[entry.worker].fits(requirements, shape) {
                    continue;
                }
                if avoided.contains(&entry.worker) {
                    skipped_workers.push(entry);
                    continue;
                }
                self.take_one(entry, workers, requirements, shape)
            } else {
                break;
            };

            if allotment.tasks > 0 {
                left -= allotment.tasks;
                allotments.push(allotment);
            }
        }

        for machine in skipped_machines {
            self.machines.push(machine);
        }
        self.heap.extend(skipped_workers);

        merge_by_worker(&mut allotments);
        allotments
    }

    /// Takes out the best machine of a pool for this many tasks, unless a worker in the heap comes before all machines.
    fn pop_machine(&mut self, workers: &[Worker], tasks: usize) -> Option<FreeCapacity> {
        let machine_score = self.machines.preference_score()?;

        if let Some(top) = self.heap.peek() {
            let is_preferred = top.preference_score > machine_score;
            let wins_tie = top.preference_score == machine_score
                && workers[top.worker].lifetime == WorkerLifetime::Fixed;
            if is_preferred || wins_tie {
                return None;
            }
        }

        self.machines.pop(tasks as u64)
    }

    /// Gives a machine up to `wanted` tasks, and puts it back if another one fits. A machine whose capacity other shapes have
    /// changed gets none, since it may no longer be the best.
    fn fill_machine(
        &mut self,
        machine: FreeCapacity,
        workers: &mut [Worker],
        requirements: &Requirements,
        shape: &Shape,
        wanted: usize,
    ) -> Allotment {
        let worker = &mut workers[machine.worker];
        let is_current = machine == machine.refreshed(worker, shape);

        let mut tasks = 0;
        while is_current && tasks < wanted && worker.fits(requirements, shape) {
            worker.lease(shape);
            tasks += 1;
        }

        if worker.fits(requirements, shape) {
            self.machines.push(machine.refreshed(worker, shape));
        }
        Allotment {
            worker: machine.worker,
            tasks,
        }
    }

    /// Gives one task to a worker that it fits, and puts the worker back if another one fits. A worker that other shapes have
    /// made worse gets none, since it may no longer be the best.
    fn take_one(
        &mut self,
        entry: Entry,
        workers: &mut [Worker],
        requirements: &Requirements,
        shape: &Shape,
    ) -> Allotment {
        let worker = &mut workers[entry.worker];

        let current = entry.refreshed(worker, self.placement);
        if current < entry {
            self.heap.push(current);
            return Allotment {
                worker: entry.worker,
                tasks: 0,
            };
        }

        worker.lease(shape);
        if worker.fits(requirements, shape) {
            self.heap.push(entry.refreshed(worker, self.placement));
        }
        Allotment {
            worker: entry.worker,
            tasks: 1,
        }
    }
}

/// Leaves one allotment for each worker, in their order. One run of consecutive tasks per worker keeps the log entry small.
fn merge_by_worker(allotments: &mut Vec<Allotment>) {
    allotments.sort_unstable();
    allotments.dedup_by(|next, kept| {
        let is_same_worker = next.worker == kept.worker;
        if is_same_worker {
            kept.tasks += next.tasks;
        }
        is_same_worker
    });
}
