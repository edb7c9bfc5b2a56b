//! The present load and cost of the grid, its queues and its pools: the rows of one sample of the time series.

use std::{cmp::Reverse, collections::BTreeMap};

use proto::{
    internal::SampleRow,
    v1::{SeriesMetric as Metric, SeriesScope},
};

use crate::{
    State, limits,
    resources::{
        pools::Pool,
        session::Session,
        shape::{Resource, Shape},
    },
};

/// Hourly prices in millionths: of all machines, and of those without a task.
#[derive(Clone, Copy, Default)]
struct Cost {
    all: f64,
    idle: f64,
}

impl State {
    /// A row for the grid, for each of the busiest queues and for each pool. `needed` has the machines that each pool
    /// needs, which only the leader knows.
    pub fn load(&self, needed: &BTreeMap<String, u32>, now_ms: i64) -> Vec<SampleRow> {
        let capacity = self.capacity();
        let backlog = self.backlog();
        let costs = self.costs();
        let wait = |since_ms: Option<i64>| {
            since_ms.map_or(0, |since| now_ms.saturating_sub(since).max(0)) as f64 / 1e3
        };
        let mut used = Shape::default();
        self.queues
            .values()
            .for_each(|queue| used.add(&queue.load.used));
        let grid = [
            (Metric::QueuedTasks, backlog.queued_tasks as f64),
            (Metric::RunningTasks, backlog.leased_tasks as f64),
            (Metric::OldestWaitSeconds, wait(self.oldest_waiting_ms())),
            (Metric::UsedCpus, used.cpu_milli as f64 / 1e3),
            (Metric::TotalCpus, capacity.cpu_milli as f64 / 1e3),
            (Metric::UsedGpus, f64::from(used.gpus)),
            (Metric::TotalGpus, f64::from(capacity.gpus)),
            (Metric::Workers, self.sessions.len() as f64),
        ];
        let sum = |one: Cost, other: Cost| Cost {
            all: one.all + other.all,
            idle: one.idle + other.idle,
        };
        let mut rows = vec![row(
            SeriesScope::Grid,
            "",
            &grid,
            costs.values().copied().reduce(sum),
        )];

        let mut queues: Vec<_> = self.queues.iter().collect();
        queues.sort_by_key(|(_, queue)| Reverse(queue.load.queued + queue.load.running));
        for (name, queue) in queues.into_iter().take(limits::SERIES_NAMES) {
            let share = |resource: Resource| match capacity.amount(resource) {
                0 => 0.0,
                all => queue.load.used.amount(resource) as f64 / all as f64,
            };
            let values = [
                (Metric::QueuedTasks, queue.load.shown_queued() as f64),
                (Metric::RunningTasks, queue.load.shown_running() as f64),
                (
                    Metric::OldestWaitSeconds,
                    wait(self.oldest_waiting_in(|queue| *queue == **name)),
                ),
                (Metric::UsedCpus, queue.load.used.cpu_milli as f64 / 1e3),
                (Metric::UsedGpus, f64::from(queue.load.used.gpus)),
                (
                    Metric::Share,
                    Resource::ALL.into_iter().map(share).fold(0.0, f64::max),
                ),
            ];
            rows.push(row(SeriesScope::Queue, name, &values, None));
        }

        for (name, pool) in &self.pools {
            let mut present = 0.0;
            let mut starting = 0.0;
            let mut busy = 0.0;
            for (name, machine) in pool.machines.iter().filter(|(_, machine)| !machine.retired) {
                match self
                    .session_on(name, machine)
                    .and_then(|id| self.sessions.get(&id))
                {
                    Some(session) => {
                        (present, busy) = (present + 1.0, busy + f64::from(!is_idle(session)))
                    }
                    None => starting += 1.0,
                }
            }
            let values = [
                (
                    Metric::NeededMachines,
                    f64::from(needed.get(&**name).copied().unwrap_or(0)),
                ),
                (Metric::PresentMachines, present),
                (Metric::StartingMachines, starting),
                (Metric::BusyMachines, busy),
            ];
            rows.push(row(
                SeriesScope::Pool,
                name,
                &values,
                costs.get(&**name).copied(),
            ));
        }
        rows
    }

    /// The cost of each pool that has prices.
    fn costs(&self) -> BTreeMap<&str, Cost> {
        let has_prices = |pool: &Pool| {
            pool.groups
                .iter()
                .any(|group| pool.highest_price(group).is_some())
        };
        let mut costs = BTreeMap::new();
        for (name, pool) in self.pools.iter().filter(|(_, pool)| has_prices(pool)) {
            let without_worker = pool
                .machines
                .iter()
                .filter(|(name, machine)| self.session_on(name, machine).is_none());
            let groups = without_worker.filter_map(|(_, machine)| pool.group(&machine.group));
            let idle = groups.fold(0.0, |sum, group| {
                sum + pool.expected_price(group).unwrap_or_default() as f64
            });
            costs.insert(&**name, Cost { all: idle, idle });
        }
        for session in self.sessions.values() {
            if let (Some(cost), Some(price)) = (
                costs.get_mut(&*session.descriptor.pool),
                self.price_of(&session.descriptor),
            ) {
                let price = price as f64;
                cost.all += price;
                cost.idle += if is_idle(session) { price } else { 0.0 };
            }
        }
        costs
    }
}

fn is_idle(session: &Session) -> bool {
    session.holds.is_empty()
}

fn row(scope: SeriesScope, name: &str, values: &[(Metric, f64)], cost: Option<Cost>) -> SampleRow {
    let cost = cost.map(|cost| {
        [
            (Metric::CostPerHour, cost.all / 1e6),
            (Metric::IdleCostPerHour, cost.idle / 1e6),
        ]
    });
    let all = values.iter().copied().chain(cost.into_iter().flatten());
    let (metrics, values) = all
        .map(|(metric, value)| (metric as i32, value as f32))
        .unzip();
    SampleRow {
        scope: scope as i32,
        name: name.to_owned(),
        metrics,
        values,
    }
}
