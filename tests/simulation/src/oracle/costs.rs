//! No spending is lost or counted twice (B1).
//!
//! The oracle knows nothing of the meter's marks and timers. It multiplies the time between two entries by the prices of what
//! ran, and each job's cost and each budget's spending must have grown by that much.

use std::collections::BTreeMap;

use proto::{
    internal::{self, Entry, SetBudget, command::Command},
    v1::{self, Capacity, Resources, report_item::Item},
};
use scheduler::{Event, Feature, State};
use worker_core::Key;

use super::Oracle;
use crate::figures::Figures;

/// The rules round a share to millionths, and a cost to billionths.
const RELATIVE_ERROR: f64 = 1e-4;
const ERROR_NANOS: f64 = 100.0;
/// The budget that exists only in the copies of [`charged_up`].
const PROBE: &str = "probe";

/// The prices that operators have set, and the attempts that hold a slot or wait for one.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// By pool: the billionths that a machine costs in a millisecond.
    prices: BTreeMap<String, f64>,
    pub(super) attempts: BTreeMap<Key, Attempt>,
    /// The state after the last entry, with everything charged up to its time.
    pub(super) charged: Option<State>,
}

#[derive(Debug)]
pub(super) struct Attempt {
    pool: String,
    share: f64,
    granted_ms: u64,
    started_ms: Option<u64>,
}

/// The least and the most that an amount may have grown.
#[derive(Debug, Default, Clone, Copy)]
struct Growth(f64, f64);

impl Growth {
    fn add(&mut self, least: f64, most: f64) {
        self.0 += least - least.abs() * RELATIVE_ERROR - ERROR_NANOS;
        self.1 += most + most.abs() * RELATIVE_ERROR + ERROR_NANOS;
    }

    fn allows(self, before: u64, now: u64) -> bool {
        (self.0..=self.1).contains(&(now as f64 - before as f64))
    }
}

impl Oracle {
    /// Checks the spending of an entry that has been applied. `accepted` has its commands, without repeats.
    pub(super) fn check_costs(
        &mut self,
        accepted: &[&Command],
        events: &[Event],
        figures: &mut Figures,
    ) {
        let before = self.ledger.charged.take();
        let span_ms = before
            .as_ref()
            .map_or(0, |before| self.state.time_ms() - before.time_ms())
            as f64;
        let machines = before
            .as_ref()
            .map(|before| self.ledger.cost_of_machines(before, span_ms));
        let jobs = self.ledger.advance(&self.state, span_ms, accepted, events);
        let is_metered = self.state.has(Feature::Budgets) && !self.ledger.prices.is_empty();
        self.ledger.charged = is_metered.then(|| charged_up(&self.state));
        let (Some(before), Some(machines), Some(now)) =
            (before, machines, self.ledger.charged.clone())
        else {
            return;
        };
        let cost = |state: &State, id| Some(state.job(id)?.cost_nanos.unwrap_or(0));
        for (&id, growth) in &jobs {
            if let Some((old, new)) = cost(&before, id)
                .zip(cost(&now, id))
                .filter(|(old, new)| !growth.allows(*old, *new))
            {
                self.violated(
                    "B1",
                    format!("job {id} went from {old} to {new} in {span_ms} ms, not by {growth:?}"),
                );
            }
        }
        let budgets = before
            .budgets()
            .into_iter()
            .filter(|budget| budget.name != PROBE);
        for v1::Budget {
            name,
            owner,
            queue,
            spent_nanos,
            reset_time,
            ..
        } in budgets
        {
            let is_deleted = |command: &&Command| matches!(command, Command::DeleteBudget(delete) if delete.name == name && delete.request.is_some());
            let reset_ms = reset_time.unwrap_or_default().seconds * 1_000;
            let is_reset = |command: &&Command| matches!(command, Command::EndDelays(end) if end.until_ms >= reset_ms);
            let Some(budget) = now
                .budget(&name)
                .filter(|_| !accepted.iter().any(is_deleted))
            else {
                continue;
            };
            let mut growth = if owner.is_empty() && queue.is_empty() {
                machines
            } else {
                Growth::default()
            };
            let pays = |id: u64| {
                before
                    .whose(id)
                    .is_some_and(|(by, within)| by == owner || within == queue)
            };
            jobs.iter()
                .filter(|(id, _)| pays(**id))
                .for_each(|(_, job)| growth.add(job.0, job.1));
            if accepted.iter().any(is_reset) {
                figures.resets += 1;
                // The entry may also have ended attempts or changed the period, before or after the reset.
                if accepted.len() == 1 && budget.spent_nanos > 0 {
                    self.violated("B1", format!("{budget:?} wasn't reset"));
                }
            } else if !growth.allows(spent_nanos, budget.spent_nanos) {
                self.violated(
                    "B1",
                    format!(
                        "{budget:?} grew from {spent_nanos} in {span_ms} ms, not by {growth:?}"
                    ),
                );
            }
        }
    }
}

impl Ledger {
    /// The billionths that an attempt costs in a millisecond; 0 unless it has started.
    pub(super) fn rate_of(&self, key: &Key) -> f64 {
        let started = self
            .attempts
            .get(key)
            .filter(|attempt| attempt.started_ms.is_some());
        started.map_or(0.0, |attempt| {
            self.prices.get(&attempt.pool).unwrap_or(&0.0) * attempt.share
        })
    }

    fn cost_of_machines(&self, state: &State, span_ms: f64) -> Growth {
        let mut growth = Growth::default();
        for (name, price) in &self.prices {
            let workers = state
                .sessions()
                .filter_map(|session| state.worker(&session.worker));
            let joined = workers.filter(|worker| worker.pool == *name).count() as f64;

            // Older rules charge for a machine from its request on, whether or not the fleet has started it.
            let charges_requests = !state.has(Feature::BoundedOverruns);
            let mut machines = state.machines(name);
            machines.retain(|machine| {
                machine.session.is_none() && (machine.worker.is_some() || charges_requests)
            });

            let all = joined + machines.len() as f64;
            growth.add(all * price * span_ms, all * price * span_ms);
        }
        growth
    }

    /// Follows an entry, and returns the growth of each job's cost.
    fn advance(
        &mut self,
        state: &State,
        span_ms: f64,
        accepted: &[&Command],
        events: &[Event],
    ) -> BTreeMap<u64, Growth> {
        let mut jobs = BTreeMap::<u64, Growth>::new();
        let now_ms = state.time_ms();
        let rate = |prices: &BTreeMap<String, f64>, attempt: &Attempt| {
            prices.get(&attempt.pool).unwrap_or(&0.0) * attempt.share
        };
        for (key, attempt) in &self.attempts {
            let cost = attempt
                .started_ms
                .map_or(0.0, |_| rate(&self.prices, attempt) * span_ms);
            jobs.entry(key.job).or_default().add(cost, cost);
        }
        let old_prices = self.prices.clone();
        self.prices
            .extend(accepted.iter().filter_map(|command| price_set_by(command)));
        events.iter().for_each(|event| self.note(state, event));
        let is_leased = |session: u64, key| {
            state.holds(session, &key) && state.publication(session, &key).is_none()
        };
        // The charge ends with the exit of a successful process, although its lease goes on.
        let is_over = |key: &Key| {
            let is_exit = |event: &Event| matches!(event, Event::AttemptExited { key: of, .. } if Key::from(*of) == *key);
            let sessions = state.sessions_of(key.job);
            events.iter().any(is_exit)
                || !sessions
                    .iter()
                    .any(|session| is_leased(*session, (*key).into()))
        };
        for key in self
            .attempts
            .keys()
            .copied()
            .filter(is_over)
            .collect::<Vec<_>>()
        {
            let attempt = self.attempts.remove(&key).expect("it was listed");
            let age_ms = now_ms - attempt.granted_ms;
            let seen_ms = attempt.started_ms.map_or(0, |at_ms| now_ms - at_ms);
            // The worker's run time replaces the time that the log has seen, but what was charged is never refunded.
            let (least_ms, most_ms) = reported_run_ms(accepted, key)
                .map_or((0, age_ms), |ms| (ms.min(age_ms), ms.max(seen_ms)));
            let rates = [&old_prices, &self.prices].map(|prices| rate(prices, &attempt));
            let [least, most] =
                [least_ms, most_ms].map(|ms| rates.map(|rate| rate * (ms as f64 - seen_ms as f64)));
            jobs.entry(key.job)
                .or_default()
                .add(least[0].min(least[1]), most[0].max(most[1]));
        }
        jobs
    }

    fn note(&mut self, state: &State, event: &Event) {
        match event {
            Event::Granted {
                session,
                key,
                resources,
                ..
            } => {
                let Some(worker) = state
                    .session(*session)
                    .and_then(|session| state.worker(&session.worker))
                else {
                    return;
                };
                let resources =
                    resources.or(state.needs(key.job_id).map(|(resources, _)| resources));
                let share = share_of(
                    resources.unwrap_or_default(),
                    worker.capacity.unwrap_or_default(),
                );
                let attempt = Attempt {
                    pool: worker.pool,
                    share,
                    granted_ms: state.time_ms(),
                    started_ms: None,
                };
                self.attempts.insert((*key).into(), attempt);
            }
            Event::AttemptStarted { key, .. } => {
                let Some(attempt) = self.attempts.get_mut(&Key::from(*key)) else {
                    return;
                };
                // Older rules don't record the log time of a start, so such an attempt is metered from its grant.
                attempt.started_ms = Some(if state.has(Feature::Budgets) {
                    state.time_ms()
                } else {
                    attempt.granted_ms
                });
            }
            _ => {}
        }
    }
}

/// The pool and the price per millisecond that an operator has asked for.
fn price_set_by(command: &Command) -> Option<(String, f64)> {
    let Command::SetPool(set) = command else {
        return None;
    };
    let price = set.request.as_ref().and(set.prices.first())?;
    Some((set.name.clone(), price.micros_an_hour as f64 / 3_600.0))
}

/// A task's share of a worker, in whole millionths. For the smallest tasks, the rounding exceeds [`RELATIVE_ERROR`].
fn share_of(task: Resources, worker: Capacity) -> f64 {
    let millionths = |part: u64, whole: u64| (part * 1_000_000).checked_div(whole).unwrap_or(0);
    let of_cpus = millionths(task.cpu_milli, worker.cpu_milli);
    let of_memory = millionths(task.memory_mib, worker.memory_mib);

    of_cpus.max(of_memory) as f64 / 1e6
}

fn reported_run_ms(commands: &[&Command], key: Key) -> Option<u64> {
    let reports = commands.iter().filter_map(|command| match command {
        Command::WorkerReport(report) => report.report.as_ref(),
        _ => None,
    });
    let items = reports
        .flat_map(|report| &report.items)
        .filter(|item| item.attempt == Some(key.into()));
    items
        .filter_map(|item| item.item.as_ref())
        .find_map(|item| match item {
            Item::Exited(exited) => (exited.end_time_ms - exited.start_time_ms).try_into().ok(),
            Item::Ended(ended) if ended.start_time_ms > 0 => {
                (ended.end_time_ms - ended.start_time_ms).try_into().ok()
            }
            _ => None,
        })
}

/// A copy of a state in which everything has been charged up to now, which setting any budget brings about.
fn charged_up(state: &State) -> State {
    let name = PROBE.to_owned();
    let owner = "nobody".to_owned();
    let probe = Command::SetBudget(SetBudget {
        name,
        owner,
        limit_nanos: Some(1),
        ..SetBudget::default()
    });
    let commands = vec![internal::Command {
        command: Some(probe),
    }];
    let mut copy = state.clone();
    copy.apply(
        state.applied_index() + 1,
        &Entry {
            commands,
            ..Entry::default()
        },
    );
    copy
}
