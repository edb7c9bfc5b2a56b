//! Packs waiting tasks onto new machines. For the first task, each size that holds it is filled up with the tasks behind
//! it, and the size that does the most work for its price is taken.

use std::collections::BTreeSet;

use proto::internal::MachinePurpose;

use super::waiting::{Batch, Kind};
use crate::{
    State,
    resources::pools::{Clearing, PURPOSE_JOBS, PoolCapacity, Size},
};

/// A machine that does twice the work may cost 3.5% more for each task. Prices are almost linear in size, so this
/// decides for fewer machines, which have fewer disks and downloads.
const SCALE_EXPONENT: f64 = 0.05;
/// The looks at a batch after which the rest is left to the next decision.
const STEPS: usize = 200_000;
/// The tasks of one decision for which drains are considered.
const CLEARING_TRIES: usize = 4;

/// The machines that have been chosen so far.
#[derive(Debug, Clone)]
pub(super) struct Basket<'s> {
    sizes: &'s [Size<'s>],
    /// The further machines that each size may be asked for.
    most: Vec<u32>,
    capacity: PoolCapacity<'s>,
    steps: usize,
    /// Each machine with the position of its size.
    pub machines: Vec<(usize, MachinePurpose)>,
}

/// A machine filled with tasks.
struct Load {
    size: usize,
    /// The position of each batch, and the number of its tasks.
    tasks: Vec<(usize, u64)>,
    merit: f64,
}

impl<'s> Basket<'s> {
    pub fn new(sizes: &'s [Size<'s>], most: Vec<u32>, capacity: PoolCapacity<'s>) -> Self {
        Self {
            sizes,
            most,
            capacity,
            steps: 0,
            machines: Vec::new(),
        }
    }

    /// The room of each size, in machines.
    pub fn capacities(&self) -> Vec<u32> {
        let capacity = |(size, most): (&Size, &u32)| {
            self.capacity
                .machines(size.name, size.pool, size.group)
                .min(*most)
        };
        self.sizes.iter().zip(&self.most).map(capacity).collect()
    }

    /// Adds machines for the tasks, and returns whether there was room for all.
    pub fn add_largest_first(&mut self, kinds: &[Kind], mut batches: Vec<Batch>) -> bool {
        batches.sort_by(|one, other| kinds[other.kind].value.total_cmp(&kinds[one.kind].value));
        (0..batches.len()).for_each(|first| self.serve_first(kinds, &mut batches[first..]));
        batches.iter().all(|batch| batch.tasks == 0)
    }

    /// Adds machines for the tasks in their order. The first task that a shared limit keeps from any suitable machine
    /// takes the limit's free room from the later ones, and has machines drained, if its size is `trusted` to start.
    pub fn add_in_turn(
        &mut self,
        state: &State,
        kinds: &[Kind],
        mut batches: Vec<Batch>,
        trusted: &[bool],
        now_ms: u64,
    ) -> Vec<Clearing> {
        let mut clearings = Vec::new();
        let mut decided = BTreeSet::new();
        let mut tries = 0;
        for first in 0..batches.len() {
            self.serve_first(kinds, &mut batches[first..]);
            let Batch {
                kind,
                job: id,
                tasks,
            } = batches[first];
            let is_blocked = tasks > 0 && self.steps < STEPS && tries < CLEARING_TRIES;
            let size = self
                .smallest_beyond_limit(&kinds[kind], trusted)
                .filter(|size| is_blocked && !decided.contains(&size.pool.limit_name()));
            let (Some(size), Some(job)) = (size, state.jobs.get(id)) else {
                continue;
            };
            tries += 1;
            let is_served = self
                .machines
                .iter()
                .any(|(size, _)| kinds[kind].shapes[*size].is_some());
            if is_served || state.has_machine_for(job, kinds[kind].requirements, size.pool, now_ms)
            {
                decided.insert(size.pool.limit_name());
            } else if let Some(clearing) = state.clearing(
                id,
                (size.pool, size.group.cpu_milli()),
                &self.capacity,
                &[],
                now_ms,
            ) {
                decided.insert(size.pool.limit_name());
                self.capacity.take(size.name, size.pool, size.group, 1);
                clearings.push(clearing);
            }
        }
        clearings
    }

    /// The smallest size for a kind that nothing but a shared limit could keep from growing.
    fn smallest_beyond_limit(&self, kind: &Kind, trusted: &[bool]) -> Option<&'s Size<'s>> {
        let suited = self
            .sizes
            .iter()
            .enumerate()
            .filter(|(at, _)| kind.shapes[*at].is_some() && self.most[*at] > 0 && trusted[*at]);
        let open = suited
            .map(|(_, size)| size)
            .filter(|size| self.capacity.places(size.name, size.pool) > 0);
        open.min_by_key(|size| (size.group.cpu_milli(), size.price))
    }

    /// Adds machines until the first batch is placed or no size has room.
    fn serve_first(&mut self, kinds: &[Kind], batches: &mut [Batch]) {
        while batches[0].tasks > 0 && self.steps < STEPS {
            self.steps += self.sizes.len() * (batches.len() + 1);
            let capacities = self.capacities();
            let shapes = &kinds[batches[0].kind].shapes;
            let open =
                (0..self.sizes.len()).filter(|at| capacities[*at] > 0 && shapes[*at].is_some());
            let loads = open.rev().map(|at| self.fill(at, kinds, batches));
            let Some(best) = loads.max_by(|one, other| one.merit.total_cmp(&other.merit)) else {
                return;
            };
            best.tasks
                .iter()
                .for_each(|(at, tasks)| batches[*at].tasks -= tasks);
            let mut named = BTreeSet::new();
            let firsts = best
                .tasks
                .iter()
                .map(|(at, _)| batches[*at])
                .filter(|batch| named.insert(batch.kind));
            let job_ids = firsts.map(|batch| batch.job).take(PURPOSE_JOBS).collect();
            let size = &self.sizes[best.size];
            self.capacity.take(size.name, size.pool, size.group, 1);
            self.most[best.size] -= 1;
            self.machines.push((best.size, MachinePurpose { job_ids }));
        }
    }

    fn fill(&self, size: usize, kinds: &[Kind], batches: &[Batch]) -> Load {
        let mut free = self.sizes[size].next.capacity;
        let mut tasks = Vec::new();
        let mut work = 0.0;
        let mut longest_ms = 1;
        for (position, batch) in batches
            .iter()
            .enumerate()
            .filter(|(_, batch)| batch.tasks > 0)
        {
            let kind = &kinds[batch.kind];
            let Some(shape) = kind.shapes[size].filter(|shape| shape.fits(&free)) else {
                continue;
            };
            let count = shape.times(&free).min(batch.tasks);
            (0..count).for_each(|_| free.subtract(&shape));
            work += kind.value * count as f64 * kind.run_ms as f64;
            longest_ms = longest_ms.max(kind.run_ms);
            tasks.push((position, count));
        }
        // The machine is paid for until its longest task ends.
        let value = work / longest_ms as f64;
        Load {
            size,
            tasks,
            merit: value.powf(1.0 + SCALE_EXPONENT) / self.sizes[size].price as f64,
        }
    }
}
