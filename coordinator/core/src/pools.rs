//! Pools that follow the queues: which machines the leader asks for, and which it lets go.
//!
//! The desired machines are in the replicated state (`scheduler`). A *fleet*, outside the core, starts and stops
//! machines by unique names, and its orders are idempotent. So the next leader can continue where this one stopped.
//!
//! *Invariant*: a machine is stopped only after an entry has retired it, and none is retired that has something to do.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proto::internal::{RetireMachine, Tick, command::Command};
use proto::v1::{self, PoolDecision};
use scheduler::{MachineView, PoolTerms};

use crate::{core::desk::Desk, proposals::Waiter};

mod fleet;
mod metrics;
mod need;
mod stuck;
mod words;

/// Interval between evaluations of all pools.
const LOOK_MS: u64 = 500;
/// Between two looks when work has come to an idle grid, or machines were asked for.
const PROMPT_LOOK_MS: u64 = 40;
/// While a machine waits for a time, the log gets an entry at least so often.
const TICK_MS: u64 = 15_000;
/// Decisions that are kept of a pool.
const DECISIONS: usize = 20;
/// A new leader waits this long for existing workers to reconnect before it starts more machines.
const HEARING_MS: u64 = 10_000;

/// What only a leader knows of pools.
#[derive(Debug, Default)]
pub(crate) struct Pools {
    orders: fleet::Orders,
    /// By machine: since when its worker has been idle, log time.
    idle_since_ms: BTreeMap<String, u64>,
    by_name: BTreeMap<String, Known>,
    looked_ms: u64,
    /// At the last look: the number of the next machine, and whether no task was queued or running.
    seen: (u64, bool),
    /// Log time of the last tick that was proposed here.
    ticked_ms: u64,
    round: need::Round,
    /// Local time of this leader's first evaluation.
    since_ms: Option<u64>,
}

#[derive(Debug, Default)]
struct Known {
    decisions: VecDeque<PoolDecision>,
    /// Machines that are busy or starting.
    taken: u32,
    /// By group: how many more machines the work could use.
    useful: BTreeMap<String, u32>,
    /// By group: the end of the back-off after a failed start (local time), and the failure's reason.
    rests: BTreeMap<String, (u64, String)>,
    /// By group: the length of its last rest, until a start succeeds.
    rested_ms: BTreeMap<String, u64>,
    /// Since when it has had too few machines.
    short_since_ms: Option<u64>,
    /// The first machine number of the latest start request.
    asked: u64,
    /// In metrics mode: the machines that AWS is asked to add.
    lacking: u32,
    /// In metrics mode: when the metrics are published next, local time.
    publish_ms: u64,
    stuck: stuck::Stuck,
    /// In metrics mode: why the last metrics will bring no machines.
    trouble: Option<String>,
}

/// A pool's terms and machines at one evaluation.
#[derive(Debug)]
struct Look {
    name: String,
    terms: PoolTerms,
    machines: Vec<MachineView>,
    /// Machines whose stop is due to be confirmed.
    stopped: Vec<MachineView>,
}

impl Pools {
    /// Looks whether each pool has the machines that it should. `has_granted`: grants leave with the end of this batch.
    pub(crate) fn tend(&mut self, desk: &mut Desk, heard: &BTreeSet<u64>, has_granted: bool) {
        if !desk.state().has_pools() || !self.is_due(desk, has_granted) {
            return;
        }
        self.seen = (desk.state().next_machine(), is_idle(desk));
        self.looked_ms = desk.now_ms();
        let since_ms = *self.since_ms.get_or_insert(desk.now_ms());
        let unheard = heard.len() < desk.state().sessions().len();
        let hears_all = !unheard || desk.now_ms() >= since_ms + HEARING_MS;
        let names = desk.state().pool_names().into_iter().chain(desk.state().deleted_pool_names());
        let mut looks: Vec<Look> = names.filter_map(|name| look(desk, name)).collect();
        for look in &looks {
            self.carry_out(desk, look, heard);
            self.shrink(desk, look);
            self.note_progress(desk.now_ms(), look);
        }
        self.keep_time(desk, &looks);
        if hears_all {
            looks.sort_by_key(Look::expense);
            self.grow_one(desk, heard, &looks);
        }
        for look in looks.iter().filter(|look| look.terms.metrics) {
            self.publish(desk, look);
        }
        let machines = looks.iter().flat_map(|look| look.machines.iter().chain(&look.stopped));
        let there: BTreeSet<&str> = machines.map(|machine| machine.name.as_str()).collect();
        self.orders.keep(&there);
        self.idle_since_ms.retain(|machine, _| there.contains(machine.as_str()));
        self.by_name.retain(|name, _| desk.state().pool_terms(name).is_some());
    }

    /// A look would delay the grants of its batch, so it waits for a batch without any, unless there is none for a whole period.
    fn is_due(&self, desk: &Desk, has_granted: bool) -> bool {
        let passed_ms = desk.now_ms().saturating_sub(self.looked_ms);
        if has_granted {
            return passed_ms >= 2 * LOOK_MS;
        }
        let (next_machine, was_idle) = self.seen;
        let has_news = || next_machine != desk.state().next_machine() || (was_idle && !is_idle(desk));
        passed_ms >= LOOK_MS || (passed_ms >= PROMPT_LOOK_MS && has_news())
    }

    /// The next leader's log time goes on from the last entry. Without entries, leaders that change often would never see a
    /// machine idle or overdue for long enough.
    fn keep_time(&mut self, desk: &mut Desk, looks: &[Look]) {
        let waits = |look: &Look| {
            let may_shrink = look.count() > look.terms.min;
            look.kept().any(|machine| !machine.joined || (machine.idle && (may_shrink || machine.draining)))
                || !desk.state().stopped_before(&look.name, u64::MAX).is_empty()
        };
        if desk.log_ms() >= self.ticked_ms.max(desk.state().time_ms()) + TICK_MS && looks.iter().any(waits) {
            self.ticked_ms = desk.log_ms();
            desk.propose_urgent(Command::Tick(Tick {}), Waiter::Nobody);
        }
    }

    /// Lets a machine go that is of no use; another one is asked for if it is needed.
    fn replace(&mut self, desk: &mut Desk, (pool, count): (&str, u32), machine: &str, why: &str) {
        self.decide(desk, pool, (count, count.saturating_sub(1)), format!("{machine}: {why}"));
        retire(desk, machine, why);
    }

    fn decide(&mut self, desk: &Desk, pool: &str, (from, to): (u32, u32), reason: String) {
        let decisions = &mut self.by_name.entry(pool.to_owned()).or_default().decisions;
        // A decision is repeated until it reaches the log, but is recorded only once.
        if decisions.back().is_some_and(|last| last.reason == reason && last.to == to) {
            return;
        }
        let wall_ms = desk.wall_ms();
        let nanos = wall_ms.rem_euclid(1_000) as i32 * 1_000_000;
        let time = Some(prost_types::Timestamp { seconds: wall_ms.div_euclid(1_000), nanos });
        decisions.push_back(PoolDecision { time, from, to, reason });
        if decisions.len() > DECISIONS {
            decisions.pop_front();
        }
    }

    /// A pool with what is known of it here.
    pub(crate) fn view(&self, pool: v1::Pool) -> v1::Pool {
        let Some(known) = self.by_name.get(&pool.name) else { return pool };
        let useful = known.useful.values().max().copied().unwrap_or_default();
        v1::Pool { needed: known.taken + useful, decisions: known.decisions.iter().cloned().collect(), ..pool }
    }
}

impl Look {
    /// Machines that are to stay.
    fn kept(&self) -> impl Iterator<Item = &MachineView> + Clone {
        self.machines.iter().filter(|machine| !machine.retired)
    }

    /// Orders pools by the price of a machine. Those without a price come last, and among them those with gpus.
    fn expense(&self) -> (u64, u32) {
        let gpus = self.terms.groups.iter().filter_map(|group| group.machine).map(|machine| machine.gpus).max();
        (self.terms.price.unwrap_or(u64::MAX), gpus.unwrap_or_default())
    }

    /// The number of machines that are busy or starting.
    fn taken(&self) -> u32 {
        self.kept().filter(|machine| !machine.idle).count() as u32
    }

    fn count(&self) -> u32 {
        self.kept().count() as u32
    }
}

fn is_idle(desk: &Desk) -> bool {
    let backlog = desk.state().backlog();
    backlog.queued_tasks == 0 && backlog.leased_tasks == 0
}

fn look(desk: &Desk, name: String) -> Option<Look> {
    let (terms, machines) = (desk.state().pool_terms(&name)?, desk.state().machines(&name));
    let stopped = desk.state().stopped_before(&name, desk.log_ms().saturating_sub(fleet::CONFIRM_MS));
    Some(Look { name, terms, machines, stopped })
}

fn retire(desk: &mut Desk, machine: &str, reason: &str) {
    let retire = RetireMachine { machine: machine.to_owned(), reason: reason.to_owned() };
    desk.propose_urgent(Command::RetireMachine(retire), Waiter::Nobody);
}
