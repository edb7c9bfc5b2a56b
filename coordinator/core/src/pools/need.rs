//! How many machines a pool is to have.

use std::collections::BTreeSet;

use proto::internal::{StartMachines, command::Command};
use scheduler::{Deferred, Demand};

use super::{Look, Pools, retire};
use crate::{core::desk::Desk, proposals::Waiter};

/// The least that a machine's start is taken to cost.
const LEAST_BOOT_MS: u64 = 1_000;
/// The least idle time before a machine is retired, so that the logs of its last task get stored.
const LEAST_IDLE_MS: u64 = 5_000;
/// Machines that a pool asks for at one look: it is soon looked at again.
const AT_ONCE: u32 = 500;
/// A look turns to no further group after so many steps of the planner.
const LOOK_STEPS: usize = 2_000;
/// A job that has waited for so many times the pool's backlog is overdue in a pool of any size.
const OVERDUE_BACKLOGS: u64 = 15;

/// A pass over all groups, the cheapest first. It takes several looks where plans are large or groups are many.
#[derive(Debug, Default)]
pub(super) struct Round {
    /// The position of the next group.
    next: usize,
    /// The round before found a lack, and this one offers the work to the cheaper groups first.
    is_repeated: bool,
    /// Steps of the planner in this look.
    steps: usize,
    /// What the groups before the next one leave queued for now.
    deferred: Vec<Deferred>,
}

/// Machines that a group is to get.
#[derive(Debug, Clone, Copy)]
struct Lack {
    more: u32,
    /// How many of `more` are for queued tasks; the rest fill the pool's minimum.
    wanted: u32,
}

impl Pools {
    /// Grows the first group that lacks machines.
    pub(super) fn grow_one(&mut self, desk: &mut Desk, heard: &BTreeSet<u64>, looks: &[Look]) {
        let groups = looks.iter().flat_map(|look| look.terms.groups.iter().map(move |group| (look, &*group.name)));
        let Round { next: first, is_repeated, deferred, .. } = std::mem::take(&mut self.round);
        if first > 0 {
            self.round.deferred = deferred;
        }
        for (next, (look, group)) in groups.enumerate().skip(first) {
            if self.round.steps >= LOOK_STEPS {
                (self.round.next, self.round.is_repeated) = (next, is_repeated);
                return;
            }
            let lack = self.lack(desk, heard, (look, group));
            if look.terms.metrics {
                self.ask_policy(desk, look, lack.map_or(0, |lack| lack.more));
            } else if let Some(lack) = lack {
                // The work may have come after the earlier groups had their turn.
                if first > 0 && !is_repeated {
                    self.round.is_repeated = true;
                } else {
                    self.grow(desk, (look, group), lack);
                }
                return;
            }
        }
    }

    /// How many machines of a group the queued tasks could use, if they are worth their start.
    fn lack(&mut self, desk: &Desk, heard: &BTreeSet<u64>, (look, group): (&Look, &str)) -> Option<Lack> {
        let Look { name, terms, machines, .. } = look;
        let (state, now_ms, count) = (desk.state(), desk.now_ms(), look.count());
        let known = self.by_name.entry(name.clone()).or_default();
        known.taken = look.taken();
        known.rests.retain(|_, (until_ms, _)| now_ms < *until_ms);
        // Retired machines that are not stopped yet also count against the maximum.
        let room = terms.max.saturating_sub(machines.len() as u32);
        let demand = match room == 0 || state.backlog().queued_tasks == 0 {
            true => Demand::default(),
            false => state.demand(heard, &self.round.deferred, name, group, room.min(AT_ONCE)),
        };
        self.round.steps += demand.steps;
        let needs_publisher = count == 0 && heard.is_empty() && state.has_orphans();
        let useful = (demand.machines.len() as u32).max(needs_publisher.into()).min(room);
        known.useful.retain(|group, _| terms.groups.iter().any(|one| one.name == *group));
        known.useful.insert(group.to_owned(), useful);
        let is_short = known.useful.values().any(|useful| *useful > 0);
        known.short_since_ms = if is_short { known.short_since_ms.or(Some(now_ms)) } else { None };
        let boot_ms = terms.boot_ms.max(LEAST_BOOT_MS);
        // Estimates may be wrong: after a shortage of two boot times, overdue jobs get their machines.
        let waited = known.short_since_ms.is_some_and(|since_ms| now_ms >= since_ms.saturating_add(2 * boot_ms));
        // Machines of other groups may be unable to run what waits.
        let serving = look.kept().filter(|machine| machine.group == group && !machine.draining).count() as u32;
        let overdue_ms = overdue_ms(boot_ms, terms.backlog_ms, serving);
        let is_overdue = |submit_ms: &&i64| waited && desk.wall_ms().abs_diff(**submit_ms) >= overdue_ms;
        let mut worth = (demand.machines.iter().filter(is_overdue).count() as u32).max(u32::from(serving == 0));
        if worth < useful {
            let (_, work_ms) = state.work_for_a_machine(name, group, desk.log_ms());
            let machines = u32::try_from(work_ms.div_ceil(boot_ms.max(terms.backlog_ms))).unwrap_or(u32::MAX);
            worth = worth.max(machines.saturating_sub(serving));
        }
        let wanted = useful.min(worth);
        let more = wanted.max(terms.min.saturating_sub(count)).min(room);
        if known.rests.contains_key(group) {
            return None;
        }
        if more == 0 && useful > 0 {
            self.round.deferred.push(Deferred { pool: name.clone(), group: group.to_owned(), machines: useful });
        }
        (more > 0).then_some(Lack { more, wanted })
    }

    /// Proposes to start the machines that a group lacks.
    fn grow(&mut self, desk: &mut Desk, (look, group): (&Look, &str), Lack { more, wanted }: Lack) {
        let (name, terms, count) = (&look.name, &look.terms, look.count());
        let known = self.by_name.entry(name.clone()).or_default();
        let first = desk.state().next_machine();
        // The same again if it was lost: then it counts once.
        let is_new = std::mem::replace(&mut known.asked, first) != first;
        if is_new {
            let why = match wanted {
                0 => format!("{} machines is the minimum", terms.min),
                _ => format!("tasks wait that {wanted} more would start"),
            };
            self.decide(desk, name, (count, count + more), why);
        }
        let start = StartMachines { pool: name.clone(), first, count: more, group: group.to_owned() };
        desk.propose_urgent(Command::StartMachines(start), Waiter::Nobody);
    }

    /// Lets machines go that have had nothing to do for long enough.
    pub(super) fn shrink(&mut self, desk: &mut Desk, look: &Look) {
        let (terms, now_ms, mut count) = (&look.terms, desk.log_ms(), look.count());
        let is_first_look = self.since_ms == Some(desk.now_ms());
        let (least, idle_ms) = if count > terms.max {
            (terms.max, 0)
        } else if terms.auto_idle && count > 1 {
            (terms.min.max(1), 0)
        } else {
            (terms.min, terms.idle_ms)
        };
        let patience_ms = idle_ms.max(LEAST_IDLE_MS);
        let mut idle = Vec::new();
        for machine in look.kept() {
            if !machine.idle {
                self.idle_since_ms.remove(&machine.name);
                continue;
            }
            // A new leader goes by the log, or each election would start the wait anew. The log doesn't date every kind of end,
            // so the least wait is kept.
            let logged_ms = machine.worked_ms.max(machine.since_ms + terms.boot_ms);
            let earliest_ms = if is_first_look { (now_ms + LEAST_IDLE_MS).saturating_sub(patience_ms) } else { now_ms };
            let since_ms =
                *self.idle_since_ms.entry(machine.name.clone()).or_insert(logged_ms.clamp(earliest_ms, now_ms));
            // A short task may have come and gone between two looks.
            let since_ms = since_ms.max(machine.worked_ms);
            let is_in_the_way = machine.draining && desk.state().backlog().queued_tasks > 0;
            if now_ms < since_ms.saturating_add(if is_in_the_way { LEAST_IDLE_MS } else { patience_ms }) {
                continue;
            }
            if machine.draining {
                // The minimum doesn't keep it: another machine takes its place.
                self.replace(desk, (&look.name, count), &machine.name, "its worker is drained");
                count -= 1;
            } else {
                idle.push((since_ms, &machine.name));
            }
        }
        idle.sort_unstable();
        idle.truncate(count.saturating_sub(least) as usize);
        if idle.is_empty() {
            return;
        }
        let why = if count > terms.max {
            format!("{} machines is the maximum", terms.max)
        } else {
            format!("idle for {} s", patience_ms / 1_000)
        };
        self.decide(desk, &look.name, (count, count - idle.len() as u32), why.clone());
        for (_, machine) in idle {
            // The retirement fails if the machine got work meanwhile; its idle time must then start over.
            self.idle_since_ms.remove(machine);
            retire(desk, machine, &format!("pool `{}` lets it go: {why}", look.name));
        }
    }
}

/// How long a job waits before it gets machines whatever the estimates say: two boot times beside one machine. The more machines
/// there are, the likelier it is that room comes free, and that another machine would stay half empty.
fn overdue_ms(boot_ms: u64, backlog_ms: u64, machines: u32) -> u64 {
    (2 * boot_ms).saturating_mul(u64::from(machines).pow(2)).min(OVERDUE_BACKLOGS * backlog_ms)
}
