//! Sends orders to the fleet, and records their results for the machines in the log.

use std::collections::{BTreeMap, BTreeSet};

use proto::internal::{ForgetMachine, NameMachine, command::Command};
use scheduler::MachineView;

use super::{
    batches::batches,
    demand::{Needs, retire},
    launches::abandon,
    status::{PoolEvaluation, order_batch, tell},
};
use crate::{
    core::context::Context,
    pools::fleet::{FleetDone, FleetHint, FleetOrder, FleetTask},
    raft::proposals::Waiter,
};

/// Unanswered calls to start or stop machines. Further calls would only wait in the fleet's queue.
const MAX_PENDING_ORDERS: usize = 16;
/// The delay before retrying a failed stop, or a start that the fleet wants retried.
const RETRY_DELAY_MS: u64 = 5_000;
/// A machine may take three times its boot time, plus this margin, to join.
const LATE_MS: u64 = 30_000;
/// Interval between comparisons of the state with a group's actual instances.
const COMPARE_MS: u64 = 10_000;
/// A machine may be missing from its group's list for so long after it was asked for.
const LISTED_MS: u64 = 60_000;
/// Unknown instances of a group that are adopted in one comparison.
const MAX_ADOPTED_INSTANCES: usize = 500;

/// Orders that the fleet has not completed, or whose results are not in the log yet.
#[derive(Debug, Default)]
pub(super) struct Orders {
    /// The current order of each machine.
    by_machine: BTreeMap<String, Order>,
    /// The local time since which each machine's worker has been gone.
    lost_since_ms: BTreeMap<String, u64>,
    /// The local time and log time at which each pool's groups were last listed.
    compared: BTreeMap<String, (u64, u64)>,
}

#[derive(Debug, Clone)]
struct Order {
    starts: bool,
    stage: OrderState,
}

#[derive(Debug, Clone)]
enum OrderState {
    /// The fleet hasn't answered. The first machine of a batch stands for its call.
    Asked {
        is_first: bool,
    },
    /// The order succeeded; the value is the worker's name, if the fleet knows it.
    Done(Option<String>),
    Failed {
        again_ms: u64,
    },
}

impl Orders {
    /// Drops the records of machines that no longer exist.
    pub fn keep(&mut self, there: &BTreeSet<&str>) {
        self.by_machine
            .retain(|machine, _| there.contains(machine.as_str()));
        self.lost_since_ms
            .retain(|machine, _| there.contains(machine.as_str()));
    }

    fn is_stopped(&self, machine: &str) -> bool {
        self.by_machine
            .get(machine)
            .is_some_and(|order| !order.starts && matches!(order.stage, OrderState::Done(_)))
    }

    fn is_starting(&self, machine: &str) -> bool {
        self.by_machine
            .get(machine)
            .is_some_and(|order| order.starts && matches!(order.stage, OrderState::Asked { .. }))
    }

    /// Orders the starts and stops that the replicated state requires for a pool's machines.
    pub fn carry_out(
        &mut self,
        context: &mut Context,
        needs: &mut Needs,
        look: &PoolEvaluation,
        heard: &BTreeSet<u64>,
    ) {
        let mut due = Vec::new();
        for machine in &look.machines {
            // A hook holds an instance for a while after its stop. If it were forgotten meanwhile, its worker would open
            // another session, as a worker that nobody has retired, and get tasks.
            let lingers = !machine.group.is_empty()
                && machine
                    .session
                    .is_some_and(|session| heard.contains(&session));
            let is_settled = lingers && self.is_stopped(&machine.name);
            if !is_settled && self.look_after(context, needs, look, machine, false) {
                due.push(machine);
            }
        }
        due.extend(
            look.stopped
                .iter()
                .filter(|machine| self.look_after(context, needs, look, machine, true)),
        );
        self.order(context, look, due);
        let asked_ms = self
            .compared
            .get(&look.name)
            .map_or(0, |(asked_ms, _)| *asked_ms);
        let is_due = asked_ms == 0 || context.now_ms() >= asked_ms + COMPARE_MS;
        // A machine that is being started may or may not be in its group's list yet.
        if !is_due
            || look
                .machines
                .iter()
                .any(|machine| self.is_starting(&machine.name))
        {
            return;
        }
        for group in look
            .terms
            .groups
            .iter()
            .filter(|group| !group.name.is_empty())
        {
            self.compared
                .insert(look.name.clone(), (context.now_ms(), context.log_ms()));
            tell(context, look, FleetTask::List, &group.name);
        }
    }

    /// Orders the machines' starts and stops, as far as the fleet has room for more calls.
    fn order(&mut self, context: &mut Context, look: &PoolEvaluation, due: Vec<&MachineView>) {
        let calls = self
            .by_machine
            .values()
            .filter(|order| matches!(order.stage, OrderState::Asked { is_first: true }));
        let capacity = MAX_PENDING_ORDERS.saturating_sub(calls.count());
        for batch in batches(due, context.settings().fleet_batch)
            .into_iter()
            .take(capacity)
        {
            for (position, machine) in batch.iter().enumerate() {
                let order = Order {
                    starts: !machine.retired,
                    stage: OrderState::Asked {
                        is_first: position == 0,
                    },
                };
                self.by_machine.insert(machine.name.clone(), order);
            }
            order_batch(context, look, &batch);
        }
    }

    /// Takes a machine's next step, and returns whether that is an order to the fleet. `confirms`: the machine was stopped
    /// before, and this stop is its last.
    fn look_after(
        &mut self,
        context: &mut Context,
        needs: &mut Needs,
        look: &PoolEvaluation,
        machine: &MachineView,
        confirms: bool,
    ) -> bool {
        let name = &machine.name;
        let starts = !machine.retired;
        let count = look.machines.len() as u32;
        let pool = look.name.as_str();
        let boot_ms = look.terms.boot_ms;
        if starts && machine.session.is_some() {
            self.by_machine.remove(name);
            self.lost_since_ms.remove(name);
            return false;
        }
        if starts && machine.joined {
            // The cause may be a network outage, so the worker gets one boot time to come back.
            let since_ms = *self
                .lost_since_ms
                .entry(name.clone())
                .or_insert(context.now_ms());
            if context.now_ms() >= since_ms.saturating_add(boot_ms) {
                needs.replace(context, (pool, count), name, "its worker is gone");
            } else {
                needs.wake_mut().at(since_ms.saturating_add(boot_ms));
            }
            return false;
        }
        let patience_ms = boot_ms.saturating_mul(3).saturating_add(LATE_MS);
        if starts && context.log_ms() > machine.since_ms.saturating_add(patience_ms) {
            if machine.group.is_empty() && context.state().has_strangers(pool) {
                let why = "a worker of this pool doesn't say on which machine it is; give it the label `machine`";
                needs.decide(context, pool, (count, count), why.to_owned());
            } else if machine.launch.is_some() {
                abandon(context, needs, look, machine, "its worker never joined");
            } else {
                needs.never_joined(context, (pool, count), name);
            }
            return false;
        }
        // A launch may be given up while some of its starts are under way. A stop must name the instance that they bring.
        let start = self
            .by_machine
            .get(name)
            .filter(|order| order.starts && !starts && machine.launch.is_some());
        match start.map(|order| &order.stage) {
            Some(OrderState::Asked { .. }) => return false,
            Some(OrderState::Done(Some(worker))) if machine.worker.is_none() => {
                name_machine(context, look, &machine.group, name, worker.clone());
                return false;
            }
            _ => {}
        }
        match self
            .by_machine
            .get(name)
            .filter(|order| order.starts == starts)
            .map(|order| &order.stage)
        {
            Some(OrderState::Asked { .. }) => {}
            Some(OrderState::Done(worker)) if starts => {
                // The worker's name is proposed again until it is in the log.
                if let Some(worker) = worker.clone().filter(|_| machine.worker.is_none()) {
                    name_machine(context, look, &machine.group, name, worker);
                }
            }
            Some(OrderState::Done(_)) => {
                let forget = ForgetMachine {
                    machine: name.clone(),
                    confirmed: confirms,
                };
                context.propose_urgent(Command::ForgetMachine(forget), Waiter::Nobody);
            }
            Some(OrderState::Failed { again_ms }) if context.now_ms() < *again_ms => {}
            // The fleet has named the machine's worker, so the start is under way.
            None if starts && machine.worker.is_some() => {}
            Some(OrderState::Failed { .. }) | None => return true,
        }
        false
    }

    /// Handles the results of one call of the fleet.
    pub fn done(&mut self, context: &mut Context, needs: &mut Needs, mut results: Vec<FleetDone>) {
        let Some(FleetOrder {
            task, pool, group, ..
        }) = results.first().map(|done| done.order.clone())
        else {
            return;
        };
        let Some(look) = PoolEvaluation::at(context, pool) else {
            return;
        };
        match task {
            FleetTask::Publish(_) => {
                needs.published(context, &look, results.remove(0).result.err())
            }
            FleetTask::Prices => needs.prices_mut().done(context, results.remove(0)),
            FleetTask::List => self.listed(context, needs, &look, results.remove(0)),
            FleetTask::Start => {
                let results = self.record(context.now_ms(), results);
                started(context, needs, &look, &group, &results);
            }
            FleetTask::Stop => {
                if let Some(why) = self
                    .record(context.now_ms(), results)
                    .into_iter()
                    .find_map(|done| done.result.err())
                {
                    let reason = format!("a machine can't be stopped yet: {why}");
                    needs.decide(context, &look.name, (look.count(), look.count()), reason);
                }
            }
        }
    }

    /// Records the results of starts or stops, and returns those that are still of interest.
    fn record(&mut self, now_ms: u64, mut results: Vec<FleetDone>) -> Vec<FleetDone> {
        results.retain(|FleetDone { order, result, .. }| {
            let starts = order.task == FleetTask::Start;
            let known = self
                .by_machine
                .get_mut(&order.machine)
                .filter(|known| known.starts == starts);
            let Some(known) = known else { return false };
            known.stage = match result {
                Ok(workers) => OrderState::Done(workers.first().cloned()),
                Err(_) => OrderState::Failed {
                    again_ms: now_ms + RETRY_DELAY_MS,
                },
            };
            true
        });
        results
    }

    fn listed(
        &mut self,
        context: &mut Context,
        needs: &mut Needs,
        look: &PoolEvaluation,
        done: FleetDone,
    ) {
        let FleetDone {
            order,
            result,
            hint,
            ..
        } = done;
        match result {
            Ok(workers) => {
                let trouble = if let Some(FleetHint::Trouble(why)) = hint {
                    Some(why)
                } else {
                    None
                };
                needs.listed(context, look, &order.group, trouble);
                self.compare(context, needs, look, &order.group, &workers);
            }
            Err(why) => {
                let reason = format!("a group can't be listed: {why}");
                needs.decide(context, &look.name, (look.count(), look.count()), reason);
            }
        }
    }

    /// Reconciles the state with a group's instances. Adopts those that the group started by itself, e.g. as
    /// replacements, and retires machines whose instance is gone.
    fn compare(
        &mut self,
        context: &mut Context,
        needs: &mut Needs,
        look: &PoolEvaluation,
        group: &str,
        workers: &[String],
    ) {
        let there: BTreeSet<&str> = workers.iter().map(String::as_str).collect();
        // A fleet that can't know a worker's name lists the machine's.
        let names = look
            .machines
            .iter()
            .flat_map(|machine| machine.worker.iter().chain([&machine.name]));
        let known: BTreeSet<&str> = names.map(String::as_str).collect();
        // Nothing is adopted while a start is unanswered: any unknown instance could be that machine.
        let is_starting = look
            .machines
            .iter()
            .any(|machine| self.is_starting(&machine.name));
        for worker in there.difference(&known).take(if is_starting {
            0
        } else {
            MAX_ADOPTED_INSTANCES
        }) {
            name_machine(context, look, group, "", (*worker).to_owned());
        }
        let (_, asked_log_ms) = self.compared.get(&look.name).copied().unwrap_or_default();
        let is_gone = |machine: &&MachineView| {
            let was_there = machine.since_ms.saturating_add(LISTED_MS) < asked_log_ms;
            let is_missing = machine
                .worker
                .as_deref()
                .is_some_and(|worker| !there.contains(worker))
                && !there.contains(machine.name.as_str());
            machine.group == group && machine.session.is_none() && was_there && is_missing
        };
        for machine in look.kept().filter(is_gone) {
            if machine.launch.is_some() && !machine.joined {
                abandon(context, needs, look, machine, "its instance is gone");
            } else {
                needs.replace(
                    context,
                    (&look.name, look.count()),
                    &machine.name,
                    "its instance is gone",
                );
            }
        }
    }
}

/// Acts on the results of one call that started machines of a group.
fn started(
    context: &mut Context,
    needs: &mut Needs,
    look: &PoolEvaluation,
    group: &str,
    results: &[FleetDone],
) {
    let (succeeded, failed): (Vec<&FleetDone>, Vec<&FleetDone>) =
        results.iter().partition(|done| done.result.is_ok());
    if !succeeded.is_empty() {
        needs.started(&look.name, group);
    }
    let Some(FleetDone {
        order: first,
        result: Err(why),
        hint,
        ..
    }) = failed.first().copied()
    else {
        return;
    };
    // The names enter the log together with the failures. Otherwise the next leader would start the rest as a new batch.
    for FleetDone { order, result, .. } in succeeded {
        if let Some(worker) = result.iter().flatten().next() {
            name_machine(context, look, group, &order.machine, worker.clone());
        }
    }
    if *hint == Some(FleetHint::Retry) {
        return needs.retry(context, look, group, why);
    }
    if let Some(machine) = look
        .machines
        .iter()
        .find(|one| one.name == first.machine && one.launch.is_some())
    {
        return abandon(
            context,
            needs,
            look,
            machine,
            &format!("it couldn't be started: {why}"),
        );
    }
    needs.rest(&look.name, group, context.now_ms(), why);
    let reason = format!("it couldn't be started: {why}");
    let decision = match failed.len() {
        1 => format!("{}: {reason}", first.machine),
        count => format!("{count} machines couldn't be started: {why}"),
    };
    needs.decide(
        context,
        &look.name,
        (
            look.count(),
            look.count().saturating_sub(failed.len() as u32),
        ),
        decision,
    );
    failed
        .iter()
        .for_each(|done| retire(context, &done.order.machine, &reason));
}

/// Proposes to link a machine to its worker. An empty `machine` adds a new machine.
fn name_machine(
    context: &mut Context,
    look: &PoolEvaluation,
    group: &str,
    machine: &str,
    worker: String,
) {
    let pool = look.name.clone();
    let group = group.to_owned();
    let machine = machine.to_owned();
    context.propose_urgent(
        Command::NameMachine(NameMachine {
            pool,
            group,
            machine,
            worker,
        }),
        Waiter::Nobody,
    );
}
