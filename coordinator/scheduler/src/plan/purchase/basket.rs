//! Packs waiting tasks onto new machines. For the first task, each size that holds it is filled up with the tasks behind
//! it, and the size that does the most work for its price is taken.

use std::collections::BTreeSet;

use proto::internal::MachinePurpose;

use super::waiting::{Batch, Kind};
use crate::resources::pools::{PURPOSE_JOBS, PoolCapacity, Size};

/// A machine that does twice the work may cost 3.5% more for each task. Prices are almost linear in size, so this
/// decides for fewer machines, which have fewer disks and downloads.
const SCALE_EXPONENT: f64 = 0.05;
/// The looks at a batch after which the rest is left to the next decision.
const STEPS: usize = 200_000;

/// The machines that have been chosen so far.
#[derive(Debug, Clone)]
pub(super) struct Basket<'s> {
    sizes: &'s [Size<'s>],
    /// The further machines that each size may be asked for.
    max_requests: Vec<u32>,
    capacity: PoolCapacity<'s>,
    steps: usize,
    machines: Vec<ChosenMachine>,
}

#[derive(Debug, Clone)]
pub(super) struct ChosenMachine {
    /// The position of its size.
    pub size: usize,
    pub purpose: MachinePurpose,
}

/// A machine filled with tasks.
struct FilledMachine {
    /// The position of its size.
    size: usize,
    parts: Vec<BatchPart>,
    /// The value of its work for its price, with a bonus for size.
    merit: f64,
}

/// The tasks of one batch that go onto a machine.
struct BatchPart {
    /// The position of the batch.
    batch: usize,
    tasks: u64,
}

impl<'s> Basket<'s> {
    pub fn new(sizes: &'s [Size<'s>], max_requests: Vec<u32>, capacity: PoolCapacity<'s>) -> Self {
        Self {
            sizes,
            max_requests,
            capacity,
            steps: 0,
            machines: Vec::new(),
        }
    }

    /// The number of further machines that each size may have.
    pub fn capacities(&self) -> Vec<u32> {
        let mut capacities = Vec::with_capacity(self.sizes.len());
        for (size, max_request) in self.sizes.iter().zip(&self.max_requests) {
            let within_limits = self.capacity.machines(size.name, size.pool, size.group);
            capacities.push(within_limits.min(*max_request));
        }
        capacities
    }

    /// Takes out the machines, in the order of their choice. Their capacity stays taken.
    pub fn take_machines(&mut self) -> Vec<ChosenMachine> {
        std::mem::take(&mut self.machines)
    }

    /// Adds machines for the tasks, the most valuable first, and returns whether there was capacity for all.
    pub fn add_largest_first(&mut self, kinds: &[Kind], mut batches: Vec<Batch>) -> bool {
        batches.sort_by(|one, other| kinds[other.kind].value.total_cmp(&kinds[one.kind].value));
        self.add_in_turn(kinds, batches)
    }

    /// Adds machines for the tasks in their order, and returns whether there was capacity for all.
    pub fn add_in_turn(&mut self, kinds: &[Kind], mut batches: Vec<Batch>) -> bool {
        for first in 0..batches.len() {
            self.serve_first(kinds, &mut batches[first..]);
        }
        batches.iter().all(|batch| batch.tasks == 0)
    }

    /// Adds machines until the first batch is placed or no size has capacity. Tasks of later batches fill the gaps.
    fn serve_first(&mut self, kinds: &[Kind], batches: &mut [Batch]) {
        while batches[0].tasks > 0 && self.steps < STEPS {
            self.steps += self.sizes.len() * (batches.len() + 1);
            let Some(best) = self.best_machine(kinds, batches) else {
                return;
            };

            for part in &best.parts {
                batches[part.batch].tasks -= part.tasks;
            }

            let size = &self.sizes[best.size];
            self.capacity.take(size.name, size.pool, size.group, 1);
            self.max_requests[best.size] -= 1;
            self.machines.push(ChosenMachine {
                size: best.size,
                purpose: best.purpose(batches),
            });
        }
    }

    /// The machine with the greatest merit among the sizes that can grow and that hold a task of the first batch.
    fn best_machine(&self, kinds: &[Kind], batches: &[Batch]) -> Option<FilledMachine> {
        let capacities = self.capacities();
        let shapes = &kinds[batches[0].kind].shapes;

        // `max_by` keeps the last of equals, so the reversal lets the first size win a tie.
        (0..self.sizes.len())
            .rev()
            .filter(|size| capacities[*size] > 0 && shapes[*size].is_some())
            .map(|size| self.fill(size, kinds, batches))
            .max_by(|one, other| one.merit.total_cmp(&other.merit))
    }

    /// Fills one machine of a size with as many tasks of each batch as fit, in the order of the batches.
    fn fill(&self, size: usize, kinds: &[Kind], batches: &[Batch]) -> FilledMachine {
        let mut free = self.sizes[size].next.capacity;
        let mut parts = Vec::new();
        let mut work = 0.0;
        let mut longest_ms = 1;

        for (position, batch) in batches.iter().enumerate() {
            if batch.tasks == 0 {
                continue;
            }
            let kind = &kinds[batch.kind];
            let Some(shape) = kind.shapes[size].filter(|shape| shape.fits(&free)) else {
                continue;
            };

            let tasks = shape.times(&free).min(batch.tasks);
            for _ in 0..tasks {
                free.subtract(&shape);
            }
            work += kind.value * tasks as f64 * kind.run_ms as f64;
            longest_ms = longest_ms.max(kind.run_ms);
            parts.push(BatchPart {
                batch: position,
                tasks,
            });
        }

        // The machine is paid for until its longest task ends.
        let value = work / longest_ms as f64;
        let merit = value.powf(1.0 + SCALE_EXPONENT) / self.sizes[size].price as f64;
        FilledMachine { size, parts, merit }
    }
}

impl FilledMachine {
    /// The job of the first batch of each kind on the machine.
    fn purpose(&self, batches: &[Batch]) -> MachinePurpose {
        let mut named_kinds = BTreeSet::new();
        let mut job_ids = Vec::new();
        for part in &self.parts {
            let batch = batches[part.batch];
            if job_ids.len() < PURPOSE_JOBS && named_kinds.insert(batch.kind) {
                job_ids.push(batch.job);
            }
        }
        MachinePurpose { job_ids }
    }
}
