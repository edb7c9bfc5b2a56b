//! The placement of a job's tasks on the machines of pools.
//!
//! A machine is paid for until its last task ends, and the tasks of one job tend to end together. So a job goes to as few
//! machines as possible, and an empty machine stays empty unless the job fills it or no other has room.

use std::collections::BTreeSet;

use super::Worker;
use crate::resources::shape::Shape;

/// The machines that have room for one shape.
#[derive(Debug)]
pub(super) struct Packing(BTreeSet<FreeCapacity>);

/// A machine's room when it was last looked at.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FreeCapacity {
    pub preference_score: usize,
    is_empty: bool,
    /// Tasks of the shape that fit.
    tasks: u64,
    cpu_milli: u64,
    /// The machine's position among the plan's workers.
    pub worker: usize,
}

impl FreeCapacity {
    pub fn new(position: usize, worker: &Worker, shape: &Shape, preference_score: usize) -> Self {
        let is_empty = worker.leases == 0;
        let tasks = shape.times(&worker.free);
        Self {
            preference_score,
            is_empty,
            tasks,
            cpu_milli: worker.free.cpu_milli,
            worker: position,
        }
    }
}

impl Packing {
    pub fn new(capacities: Vec<FreeCapacity>) -> Self {
        Self(capacities.into_iter().collect())
    }

    /// The preference score of the best machine; absent if none has room.
    pub fn preference_score(&self) -> Option<usize> {
        self.0.last().map(|capacity| capacity.preference_score)
    }

    /// The positions of the machines among the plan's workers.
    pub fn workers(&self) -> impl Iterator<Item = usize> {
        self.0.iter().map(|capacity| capacity.worker)
    }

    pub fn push(&mut self, capacity: FreeCapacity) {
        self.0.insert(capacity);
    }

    /// Takes out the best of the favourite machines for so many tasks: an empty one that they fill, else the tightest busy one
    /// that holds them all, else the busy one that holds most, else an empty one. Among equals the oldest is taken.
    pub fn pop(&mut self, tasks: u64) -> Option<FreeCapacity> {
        let preference_score = self.preference_score()?;
        let between = |is_empty, least, most| {
            let first = FreeCapacity {
                preference_score,
                is_empty,
                tasks: least,
                cpu_milli: 0,
                worker: 0,
            };
            self.0.range(
                first..=FreeCapacity {
                    tasks: most,
                    cpu_milli: u64::MAX,
                    worker: usize::MAX,
                    ..first
                },
            )
        };
        let tightest = |is_empty, least| between(is_empty, least, u64::MAX).next();
        let largest_filled =
            |is_empty| tightest(is_empty, between(is_empty, 0, tasks).next_back()?.tasks);
        let best = *largest_filled(true)
            .or_else(|| tightest(false, tasks))
            .or_else(|| largest_filled(false))
            .or_else(|| tightest(true, tasks))?;
        self.0.take(&best)
    }
}
