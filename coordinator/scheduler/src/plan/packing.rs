//! The placement of a job's tasks on the machines of pools.
//!
//! A machine is paid for until its last task ends, and the tasks of one job tend to end together. So a job goes to as few
//! machines as possible, and an empty machine stays empty unless the job fills it or no other has room.

use std::{collections::BTreeSet, ops::RangeInclusive};

use super::Worker;
use crate::resources::shape::Shape;

/// The machines that have room for one shape.
#[derive(Debug)]
pub(super) struct Packing(BTreeSet<FreeCapacity>);

/// A machine's free capacity when it was last looked at.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FreeCapacity {
    class: MachineClass,
    /// Tasks of the shape that fit.
    tasks: u64,
    cpu_milli: u64,
    /// The machine's position among the plan's workers.
    pub worker: usize,
}

/// Machines of one class are compared by their free capacity alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct MachineClass {
    preference_score: usize,
    is_empty: bool,
}

impl FreeCapacity {
    pub fn new(position: usize, worker: &Worker, shape: &Shape, preference_score: usize) -> Self {
        Self {
            class: MachineClass {
                preference_score,
                is_empty: worker.leases == 0,
            },
            tasks: shape.times(&worker.free),
            cpu_milli: worker.free.cpu_milli,
            worker: position,
        }
    }

    /// The same machine's free capacity now.
    pub fn refreshed(&self, worker: &Worker, shape: &Shape) -> Self {
        Self::new(self.worker, worker, shape, self.class.preference_score)
    }
}

impl Packing {
    pub fn new(capacities: Vec<FreeCapacity>) -> Self {
        Self(capacities.into_iter().collect())
    }

    /// The preference score of the best machine; absent if none has room.
    pub fn preference_score(&self) -> Option<usize> {
        self.0
            .last()
            .map(|capacity| capacity.class.preference_score)
    }

    /// The positions of the machines among the plan's workers.
    pub fn workers(&self) -> impl Iterator<Item = usize> {
        self.0.iter().map(|capacity| capacity.worker)
    }

    pub fn push(&mut self, capacity: FreeCapacity) {
        self.0.insert(capacity);
    }

    /// Takes out the best of the most preferred machines for this many tasks: an empty one that they fill, else the tightest
    /// busy one that holds them all, else the busy one that holds most, else the smallest empty one.
    pub fn pop(&mut self, tasks: u64) -> Option<FreeCapacity> {
        let preference_score = self.preference_score()?;
        let empty = MachineClass {
            preference_score,
            is_empty: true,
        };
        let busy = MachineClass {
            preference_score,
            is_empty: false,
        };

        let best = self
            .largest_filled_by(empty, tasks)
            .or_else(|| self.tightest_for(busy, tasks))
            .or_else(|| self.largest_filled_by(busy, tasks))
            .or_else(|| self.tightest_for(empty, tasks))?;
        self.0.take(&best)
    }

    /// The machine with the least capacity among those that hold this many tasks. Among equals it is the oldest.
    fn tightest_for(&self, class: MachineClass, tasks: u64) -> Option<FreeCapacity> {
        self.holding(class, tasks..=u64::MAX).next()
    }

    /// The machine that holds the most tasks among those that this many tasks fill. Among equals it is the tightest.
    fn largest_filled_by(&self, class: MachineClass, tasks: u64) -> Option<FreeCapacity> {
        let largest = self.holding(class, 0..=tasks).next_back()?;
        self.tightest_for(class, largest.tasks)
    }

    /// The machines of a class that hold a number of tasks in this range, the tightest first.
    fn holding(
        &self,
        class: MachineClass,
        tasks: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = FreeCapacity> {
        let first = FreeCapacity {
            class,
            tasks: *tasks.start(),
            cpu_milli: 0,
            worker: 0,
        };
        let last = FreeCapacity {
            class,
            tasks: *tasks.end(),
            cpu_milli: u64::MAX,
            worker: usize::MAX,
        };
        self.0.range(first..=last).copied()
    }
}
