//! AWS's target tracking on the backlog per instance, as its documents describe it: the usual alternative to scaling by the grid.
//!
//! The metric, sampled every minute, is waiting tasks per instance in service. After three samples in a row above the target the
//! group grows to meet it; after fifteen well below, it shrinks. Busy instances are protected, so no task is killed. Where the
//! documents leave a choice, the model favours target tracking.

use proto::v1::Capacity;

use crate::{Trace, terms::PoolTerms};

/// The interval between two data points of the metric.
pub(crate) const MINUTE_MS: u64 = 60_000;
/// Consecutive high data points before the group grows.
const HIGH: u32 = 3;
/// Consecutive low data points before the group shrinks.
const LOW: u32 = 15;
/// A data point below this fraction of the target is low.
const LOW_SHARE: f64 = 0.9;

/// The policy of one group.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Tracking {
    /// Waiting tasks for each instance.
    target: f64,
    least: u32,
    most: u32,
    high: u32,
    low: u32,
    /// The group's desired capacity.
    desired: u32,
}

impl Tracking {
    /// Uses the target that AWS advises, acceptable wait by mean run time, for each task that a machine runs at once. The wait is
    /// that for a new machine: for tasks that take longer, one may wait behind each that runs.
    pub fn new(trace: &Trace, terms: &PoolTerms) -> Self {
        let mut tasks = 0.0;
        let mut run = 0.0;
        let mut cpus = 0.0;
        let mut memory = 0.0;
        for job in trace.jobs().iter().filter(|job| job.fits(&terms.machine)) {
            let count = f64::from(job.tasks);
            tasks += count;
            run += count * job.run_ms as f64;
            cpus += count * job.cpu_milli as f64;
            memory += count * job.memory_mib as f64;
        }
        let Capacity {
            cpu_milli,
            memory_mib,
            ..
        } = terms.machine;
        let by = |has: u64, sum: f64| {
            if sum > 0.0 {
                has as f64 * tasks / sum
            } else {
                f64::INFINITY
            }
        };
        let at_once = by(cpu_milli, cpus)
            .min(by(memory_mib, memory))
            .max(1.0)
            .min(cpu_milli as f64);
        let target = at_once * (terms.boot_ms as f64 * tasks / run.max(1.0)).max(1.0);
        Self {
            target,
            least: terms.min,
            most: terms.max,
            high: 0,
            low: 0,
            desired: terms.min,
        }
    }

    /// Takes one minute's data point, and returns the desired number of instances.
    pub fn decide(&mut self, waiting: u64, in_service: u32) -> u32 {
        let figure = waiting as f64 / f64::from(in_service.max(1));
        // An empty group must grow even if fewer tasks wait than the target.
        let is_high = figure > self.target || (waiting > 0 && in_service == 0);
        self.high = if is_high { HIGH.min(self.high + 1) } else { 0 };
        self.low = if figure < LOW_SHARE * self.target && !is_high {
            LOW.min(self.low + 1)
        } else {
            0
        };
        let needed = (waiting as f64 / self.target).ceil() as u32;
        if self.high >= HIGH {
            self.desired = self.desired.max(needed);
        } else if self.low >= LOW {
            self.desired = self.desired.min(needed);
        }
        self.desired = self.desired.clamp(self.least, self.most);
        self.desired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_grows_after_three_minutes_and_shrinks_after_fifteen() {
        let mut tracking = Tracking {
            target: 2.0,
            least: 0,
            most: 10,
            high: 0,
            low: 0,
            desired: 0,
        };
        let mut minutes = |count: usize, waiting, in_service| {
            (0..count)
                .map(|_| tracking.decide(waiting, in_service))
                .collect::<Vec<u32>>()
        };
        assert_eq!(minutes(3, 9, 0), [0, 0, 5]);
        assert_eq!(minutes(3, 100, 5), [10; 3], "never above the most");
        assert_eq!(minutes(14, 0, 10), [10; 14]);
        assert_eq!(minutes(1, 0, 10), [0]);
    }
}
