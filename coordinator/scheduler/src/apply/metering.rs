//! The one place where costs arise: attempts are charged to their jobs, queues and owners, and machines to the grid.
//!
//! *Invariant*: everything that runs has been charged exactly up to the meter's marks, and no price has changed since.

use std::{collections::BTreeMap, ops::Range};

use proto::internal::command::Command;

use super::Transition;
use crate::{
    Feature, State,
    job::{EndedAttempt, Job, Lease},
    resources::session::WorkerDescriptor,
    sharing::budgets::Scope,
};

/// The time between two meterings while a budget or a cost limit applies to something that runs.
const LIMITED_INTERVAL_MS: u64 = 1_000;
/// The time between two meterings that only keep the costs of running jobs up to date.
const UNLIMITED_INTERVAL_MS: u64 = 60_000;
/// A whole machine, as a share in millionths.
const WHOLE: u64 = 1_000_000;

impl State {
    /// The log time from which a `Tick` charges what runs; `None` while nothing with a price does.
    pub fn next_metering_ms(&self) -> Option<u64> {
        // A metering looks at every worker, so large grids pause a millisecond for each.
        self.meter
            .due_ms
            .map(|due_ms| due_ms.max(self.meter.attempts_ms + self.sessions.len() as u64))
    }

    fn meter_within(&mut self, interval_ms: u64) {
        let due_ms = self.time_ms + interval_ms;
        self.meter.due_ms = Some(
            self.meter
                .due_ms
                .map_or(due_ms, |earlier_ms| earlier_ms.min(due_ms)),
        );
    }

    fn metering_interval_ms(&self, job: &Job) -> u64 {
        let has_budget = Scope::paying_for(&job.settings)
            .iter()
            .any(|scope| !self.budgets.of(scope).is_empty());
        if has_budget || job.settings.max_cost_nanos > 0 {
            LIMITED_INTERVAL_MS
        } else {
            UNLIMITED_INTERVAL_MS
        }
    }

    /// Schedules the metering of an attempt that has started.
    pub(super) fn meter_attempt(&mut self, session: u64, job: u64) {
        if self.has(Feature::Budgets)
            && !self.pools.is_empty()
            && self.price_of(&self.sessions[&session].descriptor).is_some()
            && let Some(job) = self.jobs.get(job)
        {
            self.meter_within(self.metering_interval_ms(job));
        }
    }

    /// The hourly price of all workers, and of the pools' machines that have none, in millionths.
    fn price_of_machines(&self) -> u64 {
        let workers = self
            .sessions
            .values()
            .filter_map(|session| self.price_of(&session.descriptor));
        let others = self.pools.values().flat_map(|pool| {
            let alone = pool
                .machines
                .iter()
                .filter(|(name, machine)| self.session_on(name, machine).is_none());
            // A group's machine exists once the fleet has named it. Until then its start may be refused again and again.
            let launched =
                alone.filter(|(_, machine)| machine.group.is_empty() || machine.worker.is_some());
            launched.filter_map(|(_, machine)| pool.expected_price(pool.group(&machine.group)?))
        });
        workers.chain(others).fold(0, u64::saturating_add)
    }
}

impl Transition<'_> {
    /// Charges the time so far, when that is due or before a command changes prices, limits or the set of machines.
    pub(super) fn meter_before(&mut self, command: &Command) {
        if !self.state.has(Feature::Budgets) {
            return;
        }
        match command {
            Command::SetPool(_)
            | Command::DeclarePool(_)
            | Command::NotePrices(_)
            | Command::SetBudget(_) => self.meter(),
            Command::OpenSession(_)
            | Command::ExpireSession(_)
            | Command::StartMachines(_)
            | Command::NameMachine(_)
            | Command::ForgetMachine(_)
                if !self.state.budgets.of(&Scope::Grid).is_empty() =>
            {
                if self.state.meter.machines_ms < self.state.time_ms {
                    self.meter_machines();
                }
            }
            Command::SetJob(set) if set.max_cost_nanos.is_some() => {}
            // A leader that has stalled may propose grants before the overdue tick.
            Command::Tick(_) | Command::GrantTasks(_) | Command::GrantGang(_)
                if self
                    .state
                    .next_metering_ms()
                    .is_some_and(|due_ms| due_ms <= self.state.time_ms) =>
            {
                self.meter();
                return self.settle();
            }
            _ => return,
        }
        // The next metering finds out whether anything has a price after the command.
        if !self.state.sessions.is_empty() || !self.state.budgets.is_empty() {
            self.state.meter_within(LIMITED_INTERVAL_MS);
        }
    }

    /// Charges everything that runs up to now, and schedules the next metering.
    pub(crate) fn meter(&mut self) {
        self.state.meter.due_ms = None;
        self.meter_machines();
        self.meter_attempts();
    }

    fn meter_machines(&mut self) {
        let now_ms = self.state.time_ms;
        let since_ms = std::mem::replace(&mut self.state.meter.machines_ms, now_ms);
        if !self.state.budgets.of(&Scope::Grid).is_empty()
            && let price @ 1.. = self.state.price_of_machines()
        {
            self.spend(Scope::Grid, cost_nanos(price, WHOLE, since_ms..now_ms));
            self.state.meter_within(LIMITED_INTERVAL_MS);
        }
    }

    fn meter_attempts(&mut self) {
        let now_ms = self.state.time_ms;
        let since_ms = std::mem::replace(&mut self.state.meter.attempts_ms, now_ms);
        let mut costs = BTreeMap::<u64, u64>::new();
        for session in self.state.sessions.values() {
            let Some(price) = self.state.price_of(&session.descriptor) else {
                continue;
            };
            for (id, ordinal) in &session.holds.leases {
                let job = self.state.jobs.get(*id).expect("a lease is of a job");
                let Some(lease) = job.records[ordinal]
                    .lease()
                    .filter(|lease| lease.start_ms.is_some())
                else {
                    continue;
                };
                let span_ms = run_ms_at(lease, since_ms)..run_ms_at(lease, now_ms);
                let sum = costs.entry(*id).or_default();
                *sum = sum.saturating_add(cost_nanos(
                    price,
                    share(job, lease, &session.descriptor),
                    span_ms,
                ));
            }
        }
        for (id, nanos) in costs {
            self.charge_job(id, nanos);
            let interval_ms = self
                .state
                .metering_interval_ms(self.state.jobs.get(id).expect("it was found"));
            self.state.meter_within(interval_ms);
        }
    }

    /// Charges the part of an ended attempt's run time that no metering has charged.
    pub(super) fn charge(
        &mut self,
        descriptor: &WorkerDescriptor,
        id: u64,
        lease: &Lease,
        fact: &EndedAttempt,
    ) {
        let state = &*self.state;
        let Some(price) = state.price_of(descriptor) else {
            return;
        };
        let (Some(start_ms), Some(job)) = (fact.start_ms, state.jobs.get(id)) else {
            return;
        };
        let between =
            |from_ms: i64, to_ms: i64| u64::try_from(to_ms.saturating_sub(from_ms)).unwrap_or(0);
        // The run time comes from the worker's clock, which may be wrong, so the lease's age caps it.
        let mut age_ms = state.time_ms.saturating_sub(lease.granted_ms);
        if state.has(Feature::Budgets) {
            // Log time stands still without a leader. That time counts if both the worker and the leader have seen it pass.
            age_ms = age_ms.max(
                fact.run_ms
                    .min(between(lease.granted_wall_ms, state.wall_ms)),
            );
        }
        let span_ms =
            run_ms_at(lease, state.meter.attempts_ms)..between(start_ms, fact.end_ms).min(age_ms);
        self.charge_job(
            id,
            cost_nanos(price, share(job, lease, descriptor), span_ms),
        );
    }

    fn charge_job(&mut self, id: u64, nanos: u64) {
        if nanos == 0 {
            return;
        }
        let job = self.state.jobs.get_mut(id).expect("an attempt is of a job");
        let was_at_limit = job.is_at_max_cost();
        job.extra_mut().cost_nanos = job.cost_nanos().saturating_add(nanos);
        if job.is_at_max_cost() && !was_at_limit {
            self.costly_jobs.push(id);
        }
        for scope in Scope::paying_for(&job.settings) {
            self.spend(scope, nanos);
        }
    }

    fn spend(&mut self, scope: Scope, nanos: u64) {
        for budget in self.state.budgets.of_mut(&scope) {
            budget.spent_nanos = budget.spent_nanos.saturating_add(nanos);
            self.changed_scopes.insert(scope.clone());
        }
    }
}

/// The time for which an attempt had been known to run at a log time.
fn run_ms_at(lease: &Lease, time_ms: u64) -> u64 {
    lease.start_ms.map_or(0, |_| {
        time_ms.saturating_sub(lease.granted_ms + u64::from(lease.start_delay_ms))
    })
}

/// An attempt's share of its machine, in millionths.
fn share(job: &Job, lease: &Lease, descriptor: &WorkerDescriptor) -> u64 {
    lease
        .shape(job.settings.shape())
        .millionths_of(&descriptor.capacity)
}

/// The cost of a share of an hourly price, both in millionths. The costs of adjacent spans add up without rounding error.
fn cost_nanos(price: u64, share: u64, span_ms: Range<u64>) -> u64 {
    let until = |ms: u64| {
        (u128::from(price) * u128::from(share)).saturating_mul(ms.into()) / 1_000 / 3_600_000
    };
    u64::try_from(until(span_ms.end).saturating_sub(until(span_ms.start))).unwrap_or(u64::MAX)
}
