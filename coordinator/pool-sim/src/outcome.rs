//! The result of playing a trace.

/// The least time between two samples for the chart.
const SAMPLE_INTERVAL_MS: u64 = 30_000;

/// The result of playing a trace.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Outcome {
    /// The wait of each started task until its first start, in ascending order.
    pub waits_ms: Vec<u64>,
    /// The total lifetime of all machines, until the last task ended.
    pub machine_ms: u64,
    /// The price of that time; absent if a pool that was used has no price, or none has one.
    pub cost: Option<f64>,
    /// Machines that were started.
    pub machines: u32,
    /// Most machines at one time.
    pub most: u32,
    /// Attempts that were lost with their machines.
    pub lost: u64,
    /// Attempts that were evicted for other queues.
    pub evictions: u64,
    /// The time that those attempts had run, times their cpus.
    pub evicted_cpu_ms: u64,
    /// Attempts that ran on machines which the pool stopped; anything but 0 is a bug.
    pub killed: u64,
    /// Tasks of jobs that ask for more than a machine has; they aren't played.
    pub too_large: u64,
    /// The time when the last task ended, from the trace's beginning.
    pub end_ms: u64,
    /// Samples over time, at most one every 30 seconds.
    pub moments: Vec<Moment>,
}

/// One sample of the grid's load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Moment {
    /// The sample's time, from the trace's beginning.
    pub at_ms: u64,
    /// Machines that are paid for.
    pub machines: u32,
    /// Tasks that wait.
    pub waiting: u64,
    /// Tasks that run.
    pub running: u64,
}

impl Outcome {
    /// The mean wait of a task, in seconds.
    pub fn mean_wait_seconds(&self) -> f64 {
        let sum: u128 = self.waits_ms.iter().map(|wait| u128::from(*wait)).sum();
        sum as f64 / 1e3 / self.waits_ms.len().max(1) as f64
    }

    /// A quantile of the waits, in seconds: `permille` 950 gives the 95th percentile.
    pub fn wait_seconds(&self, permille: usize) -> f64 {
        let place = (self.waits_ms.len() * permille)
            .div_ceil(1_000)
            .saturating_sub(1);
        self.waits_ms
            .get(place)
            .map_or(0.0, |wait| *wait as f64 / 1e3)
    }

    /// The billed time, in machine hours.
    pub fn machine_hours(&self) -> f64 {
        self.machine_ms as f64 / 3_600_000.0
    }

    /// The work that evictions have wasted, in cpu hours.
    pub fn evicted_cpu_hours(&self) -> f64 {
        self.evicted_cpu_ms as f64 / 3_600_000.0
    }

    /// Records the load `now`; the load `before` has lasted until then.
    pub(crate) fn note(&mut self, before: Moment, now: Moment) {
        self.most = self.most.max(now.machines);
        // The last sample is a maximum, and must not stand for a quiet time after it.
        let end_ms = self
            .moments
            .last()
            .map(|last| last.at_ms + SAMPLE_INTERVAL_MS);
        self.moments.extend(
            end_ms
                .filter(|end_ms| *end_ms < now.at_ms)
                .map(|at_ms| Moment { at_ms, ..before }),
        );
        match self.moments.last_mut() {
            // Samples within one interval are merged into their maximum.
            Some(last) if now.at_ms < last.at_ms + SAMPLE_INTERVAL_MS => {
                last.machines = last.machines.max(now.machines);
                last.waiting = last.waiting.max(now.waiting);
                last.running = last.running.max(now.running);
            }
            _ => self.moments.push(now),
        }
    }
}
