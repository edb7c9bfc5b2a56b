//! The keeper's decisions: which processes are made, which are to end, when, and what the agent is told of them.
//!
//! Pure, as [`crate::Core`] is: the keeper is one driver, the simulator another. A driver calls a method for whatever
//! happens, and then carries out what [`Table::next_deed`] gives, before anything else happens. It makes processes as
//! [`Table::next_order`] says, and calls [`Table::on_time`] when [`Table::next_due_ms`] has come, whether there is an agent
//! or not: the deadline of a session holds without one.

mod ahead;
mod handover;

pub use handover::OrderProgress;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::{End, Exit, KeptSession, Key, details};

/// Longest text about an end, bytes.
pub const MAX_DETAIL: usize = 512;

/// The most processes that an agent orders behind a running one, each after the one before.
pub const CHAIN: usize = 24;

/// Refused orders that are remembered. The order of a successor comes before the agent hears of the refusal, or never.
const REFUSED: usize = 4_096;

/// One moment, by the two clocks of a machine.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    /// `CLOCK_BOOTTIME`, milliseconds: all that is decided goes by it.
    pub boot_ms: u64,
    /// Milliseconds since the Unix epoch, for people.
    pub wall_ms: i64,
}

/// A process that the agent wants.
#[derive(Debug, Clone)]
pub struct Order<T> {
    /// The attempt.
    pub key: Key,
    /// The session that holds the attempt: refused when it isn't the present one, or its deadline has passed.
    pub session: u64,
    /// The predecessor whose end to wait for. With `None` or an unknown key the process starts now; behind a
    /// refused link of a chain it is refused too.
    pub after: Option<Key>,
    /// The longest run time, from the start of the process; 0: no limit.
    pub time_limit_ms: u64,
    /// The time between SIGTERM and SIGKILL.
    pub grace_ms: u64,
    /// Bytes that the order occupies in the table until its end is acknowledged.
    pub weight: usize,
    /// The driver's description of the process.
    pub what: T,
}

/// The signals that end a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    /// SIGTERM, to all that descends from it.
    Ask,
    /// SIGKILL.
    Kill,
}

/// An action for the driver.
#[derive(Debug, Clone)]
pub enum Effect {
    /// Send a signal. If the process has ended by itself, and waits to be reaped, send none; and if this was to be the first,
    /// call [`Table::ended_before`].
    Signal {
        /// The attempt.
        key: Key,
        /// The driver's number of the process.
        process: u32,
        /// The signal to send.
        signal: Signal,
        /// Whether this is the first signal to the process.
        first: bool,
    },
    /// Tell the agent that a process runs.
    Started {
        /// The attempt.
        key: Key,
        /// The driver's number of the process.
        process: u32,
        /// Milliseconds since the Unix epoch.
        start_time_ms: i64,
    },
    /// Tell the agent that a process has ended like this, or is not started.
    Exited(Key, Exit),
    /// Tell the agent that the session's deadline has passed, and that all processes are killed.
    Expired,
}

/// A process, from its order until its end is acknowledged.
#[derive(Debug)]
pub struct Process<T> {
    /// The agent's order; `after` is set only while the process waits for its predecessor.
    pub order: Order<T>,
    phase: Phase,
    /// Milliseconds since the Unix epoch; 0: not started.
    pub start_time_ms: i64,
    start_boot_ms: u64,
    /// The reason why the process was made to end; the first reason stays.
    reason: Option<End>,
    /// The strongest signal sent so far.
    signal: Option<Signal>,
    /// The end of the time limit or of the grace period.
    timer: Option<u64>,
}

#[derive(Debug)]
enum Phase {
    /// The process is ordered and not started yet.
    Waiting,
    /// The driver is making the process.
    Starting,
    /// The driver has given the process this number.
    Running(u32),
    /// The main process has exited or finished its task; descendants may still be alive.
    Leaving,
    /// The exit, kept until the agent says that its end was acknowledged.
    Ended(Exit),
}

/// The session, and every process from its order until its end is acknowledged.
#[derive(Debug)]
pub struct Table<T> {
    standing: Option<KeptSession>,
    /// The deadline passed and was acted on.
    expired: bool,
    /// Whether the keeper is shutting down, and starts no more processes.
    ending: bool,
    processes: BTreeMap<Key, Process<T>>,
    waiting: VecDeque<Key>,
    /// For each process that hasn't ended, the successors that wait for it.
    successors: BTreeMap<Key, Vec<Key>>,
    /// The latest refused orders that named a predecessor. They had no capacity to pass on.
    refused: VecDeque<Key>,
    timers: BTreeSet<(u64, Key)>,
    /// Sum of the weights, and its bound.
    total_weight: usize,
    max_weight: usize,
    effects: VecDeque<Effect>,
}

impl<T> Table<T> {
    /// A table without a session. It refuses what would make the weights of all processes more than `max_kept`.
    pub fn new(max_kept: usize) -> Self {
        Self {
            standing: None,
            expired: false,
            ending: false,
            processes: BTreeMap::new(),
            waiting: VecDeque::new(),
            successors: BTreeMap::new(),
            refused: VecDeque::new(),
            timers: BTreeSet::new(),
            total_weight: 0,
            max_weight: max_kept,
            effects: VecDeque::new(),
        }
    }

    /// The driver's next action.
    pub fn next_deed(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    // Requests of the agent.

    /// The session as the agent last set it; a restarted agent resumes it.
    pub fn standing(&self) -> Option<KeptSession> {
        self.standing
    }

    /// Every process that the agent has not told the keeper to forget.
    pub fn processes(&self) -> impl Iterator<Item = &Process<T>> {
        self.processes.values()
    }

    /// Records the agent's session, and kills the processes of any other. Session 0 means none.
    pub fn set_session(&mut self, standing: KeptSession, now: Now) {
        self.standing = Some(standing).filter(|standing| standing.session != 0);
        self.expired = false;
        for key in self
            .live_keys(|process| standing.session == 0 || process.order.session != standing.session)
        {
            self.end(key, End::Expired, Signal::Kill, now);
        }
    }

    /// Orders a process, for now or for when another has ended. A repeat counts as [`Table::order_again`].
    pub fn order(&mut self, mut order: Order<T>, now: Now) {
        let key = order.key;
        if self.order_again(key, order.after.is_none()) {
            return;
        }
        if let Some(refusal) = self.refusal(&order, now.boot_ms) {
            if order.after.is_some() {
                self.refused.push_front(key);
                self.refused.truncate(REFUSED);
            }
            return self
                .effects
                .push_back(Effect::Exited(key, not_started(refusal)));
        }
        self.total_weight += order.weight;
        order.after = order.after.filter(|after| self.lives(after));
        match order.after {
            Some(after) => self.successors.entry(after).or_default().push(key),
            None => self.waiting.push_back(key),
        }
        let phase = Phase::Waiting;
        let reason = None;
        let signal = None;
        let timer = None;
        let process = Process {
            order,
            phase,
            start_time_ms: 0,
            start_boot_ms: 0,
            reason,
            signal,
            timer,
        };
        self.processes.insert(key, process);
    }

    /// Reports a process's start or exit again; with `at_once`, a process that waits for a predecessor starts now.
    /// Returns whether the process is known.
    pub fn order_again(&mut self, key: Key, at_once: bool) -> bool {
        let Some(process) = self.processes.get(&key) else {
            return false;
        };
        match &process.phase {
            Phase::Waiting if at_once => self.stop_waiting(key),
            Phase::Waiting | Phase::Starting | Phase::Leaving => {}
            Phase::Running(number) => {
                let start_time_ms = process.start_time_ms;
                let process = *number;
                self.effects.push_back(Effect::Started {
                    key,
                    process,
                    start_time_ms,
                });
            }
            Phase::Ended(exit) => self.effects.push_back(Effect::Exited(key, exit.clone())),
        }
        true
    }

    fn refusal(&self, order: &Order<T>, now_ms: u64) -> Option<&'static str> {
        match self
            .standing
            .filter(|standing| standing.session == order.session)
        {
            _ if self.ending => Some("the keeper is ending"),
            None => Some("not of the present session"),
            Some(standing) if now_ms >= standing.deadline_ms => {
                Some("the session's deadline has passed")
            }
            Some(_) if self.total_weight + order.weight > self.max_weight => {
                Some("too many processes whose ends were not acknowledged")
            }
            Some(_) if order.after.is_some_and(|after| self.was_refused(&after)) => {
                Some("the process before it was refused")
            }
            Some(_) => None,
        }
    }

    /// Changes how long a process may take; [`Table::on_time`] finds one that is over its new limit.
    pub fn set_time_limit(&mut self, key: Key, time_limit_ms: u64) {
        let Some(process) = self.processes.get_mut(&key) else {
            return;
        };
        process.order.time_limit_ms = time_limit_ms;
        // An unstarted process gets its timer when it starts; a signalled one keeps its grace timer.
        if matches!(process.phase, Phase::Running(_)) && process.signal.is_none() {
            let due = process.limit_due_ms();
            self.set_timer(key, due);
        }
    }

    /// Leaves a process at most this much of its grace period, whatever has begun that period.
    pub fn limit_grace(&mut self, key: Key, max_grace_ms: u64, now: Now) {
        let Some(process) = self.processes.get_mut(&key) else {
            return;
        };
        process.order.grace_ms = process.order.grace_ms.min(max_grace_ms);
        if let (Some(Signal::Ask), Some(due)) = (process.signal, process.timer) {
            self.set_timer(key, Some(due.min(now.boot_ms.saturating_add(max_grace_ms))));
        }
    }

    /// Drops acknowledged ends.
    pub fn forget(&mut self, keys: impl IntoIterator<Item = Key>) {
        for key in keys {
            if let Some(Process {
                phase: Phase::Ended(_),
                order,
                ..
            }) = self.processes.get(&key)
            {
                self.total_weight -= order.weight;
                self.processes.remove(&key);
            }
        }
    }

    /// Kills everything and starts nothing more.
    pub fn end_all(&mut self, now: Now) {
        self.ending = true;
        for key in self.live_keys(|_| true) {
            self.end(key, End::Stopped, Signal::Kill, now);
        }
    }

    /// Whether [`Table::end_all`] was called.
    pub fn is_ending(&self) -> bool {
        self.ending
    }

    // Calls of the driver.

    /// The number of processes that wait to be made.
    pub fn orders(&self) -> usize {
        self.waiting.len()
    }

    /// The order that [`Table::next_order`] would return, unless the session has expired.
    pub fn peek_order(&self) -> Option<&T> {
        let mut waiting = self
            .waiting
            .iter()
            .filter_map(|key| self.processes.get(key));
        waiting
            .find(|process| matches!(process.phase, Phase::Waiting))
            .map(|process| &process.order.what)
    }

    /// The next process to make, answered by [`Table::made`] or [`Table::not_made`].
    pub fn next_order(&mut self, now: Now) -> Option<(Key, &mut T)> {
        let key = loop {
            let key = self.waiting.pop_front()?;
            // The order was stopped meanwhile, or even forgotten.
            if !matches!(
                self.processes.get(&key),
                Some(Process {
                    phase: Phase::Waiting,
                    ..
                })
            ) {
                continue;
            }
            if self
                .standing
                .is_some_and(|standing| now.boot_ms < standing.deadline_ms)
            {
                break key;
            }
            self.finish(
                key,
                Exit {
                    end: End::Expired,
                    ..Exit::default()
                },
                now,
            );
        };
        let process = self.processes.get_mut(&key)?;
        process.phase = Phase::Starting;
        (process.start_time_ms, process.start_boot_ms) = (now.wall_ms, now.boot_ms);
        Some((key, &mut process.order.what))
    }

    /// Records that the process could not be created, and reports that as its end.
    pub fn not_made(&mut self, key: Key, end: End, detail: String, now: Now) {
        // The process's end may have been asked for while it was tried; the reason it failed is the better answer.
        self.finish(
            key,
            Exit {
                end,
                detail,
                ..Exit::default()
            },
            now,
        );
    }

    /// Records that the process was created, and has `number` until [`Table::leave`]; it may have exited already. No
    /// start is reported if it failed to execute its program (`runs` is false).
    pub fn made(&mut self, key: Key, number: u32, runs: bool, now: Now) {
        let Some(process) = self.processes.get_mut(&key) else {
            return;
        };
        process.phase = Phase::Running(number);
        if !runs {
            return;
        }
        // A stop may have been requested while the process was being created.
        let asked = process.reason.take().zip(process.signal.take());
        let due = process.limit_due_ms();
        let start_time_ms = process.start_time_ms;
        self.set_timer(key, due);
        self.effects.push_back(Effect::Started {
            key,
            process: number,
            start_time_ms,
        });
        if let Some((reason, signal)) = asked {
            self.end(key, reason, signal, now);
        }
    }

    /// The number of a process that runs.
    pub fn number(&self, key: &Key) -> Option<u32> {
        self.processes.get(key)?.number()
    }

    /// The strongest signal sent to a process. After [`Signal::Ask`] its descendants get the grace period too.
    pub fn signal(&self, key: &Key) -> Option<Signal> {
        self.processes.get(key)?.signal
    }

    /// Records that the process exited before the first signal, which therefore isn't the cause of its end.
    pub fn ended_before(&mut self, key: Key) {
        if let Some(process) = self.processes.get_mut(&key) {
            (process.reason, process.signal) = (None, None);
            self.set_timer(key, None);
        }
    }

    /// The main process has ended. What it left may live on until [`Table::ended`].
    pub fn leave(&mut self, key: &Key) {
        if let Some(process) = self.processes.get_mut(key) {
            process.phase = Phase::Leaving;
        }
    }

    /// Records that a process and its descendants are gone. The reason of a stop, if any, overrides `exit.end`.
    pub fn ended(&mut self, key: Key, exit: Exit, now: Now) {
        let Some(process) = self.processes.get(&key) else {
            return;
        };
        let mut exit = Exit {
            end: process.reason.unwrap_or(exit.end),
            killed: process.signal == Some(Signal::Kill),
            start_time_ms: process.start_time_ms,
            run_ms: now.boot_ms.saturating_sub(process.start_boot_ms),
            ..exit
        };
        if exit.end == End::TimeLimit && process.order.time_limit_ms > 0 {
            exit.detail = details::join(
                &details::time_limit(exit.run_ms, process.order.time_limit_ms),
                &exit.detail,
            );
        }
        self.finish(key, exit, now);
    }

    /// The number of processes that live, or are about to.
    pub fn alive(&self) -> usize {
        self.live_keys(|process| !matches!(process.phase, Phase::Waiting))
            .len()
    }

    // Time.

    /// The time when [`Table::on_time`] has something to do, by `CLOCK_BOOTTIME`.
    pub fn next_due_ms(&self) -> Option<u64> {
        let deadline = self
            .standing
            .filter(|_| !self.expired)
            .map(|standing| standing.deadline_ms);
        let timer = self.timers.first().map(|(due, _)| *due);
        deadline.into_iter().chain(timer).min()
    }

    /// Does what is due: the session's deadline, time limits, graces.
    pub fn on_time(&mut self, now: Now) {
        if !self.expired
            && self
                .standing
                .is_some_and(|standing| now.boot_ms >= standing.deadline_ms)
        {
            self.expired = true;
            self.effects.push_back(Effect::Expired);
            for key in self.live_keys(|_| true) {
                self.end(key, End::Expired, Signal::Kill, now);
            }
        }
        while let Some((due, key)) = self.timers.first().copied()
            && due <= now.boot_ms
        {
            self.timers.pop_first();
            let Some(process) = self.processes.get_mut(&key) else {
                continue;
            };
            process.timer = None;
            let signal = if process.signal.is_none() {
                Signal::Ask
            } else {
                Signal::Kill
            };
            self.end(key, End::TimeLimit, signal, now);
        }
    }

    /// Ends a process for this reason, unless it was told to end before.
    pub fn end(&mut self, key: Key, reason: End, signal: Signal, now: Now) {
        let Some(process) = self.processes.get_mut(&key) else {
            return;
        };
        match process.phase {
            Phase::Ended(_) => {}
            Phase::Waiting => self.finish(
                key,
                Exit {
                    end: reason,
                    ..Exit::default()
                },
                now,
            ),
            Phase::Starting => {
                process.reason.get_or_insert(reason);
                process.signal = process.signal.max(Some(signal));
            }
            Phase::Running(number) => {
                if process.signal >= Some(signal) {
                    return;
                }
                process.reason.get_or_insert(reason);
                let first = process.signal.replace(signal).is_none();
                self.effects.push_back(Effect::Signal {
                    key,
                    process: number,
                    signal,
                    first,
                });
                if signal == Signal::Ask {
                    let due = now.boot_ms.saturating_add(process.order.grace_ms);
                    self.set_timer(key, Some(due));
                }
            }
            // Only an earlier signal is escalated, which ends the grace period of the descendants.
            Phase::Leaving => process.signal = process.signal.map(|sent| sent.max(signal)),
        }
    }

    fn live_keys(&self, of: impl Fn(&Process<T>) -> bool) -> Vec<Key> {
        let wanted =
            |process: &Process<T>| !matches!(process.phase, Phase::Ended(_)) && of(process);
        self.processes
            .iter()
            .filter(|(_, process)| wanted(process))
            .map(|(key, _)| *key)
            .collect()
    }

    fn set_timer(&mut self, key: Key, due: Option<u64>) {
        let Some(process) = self.processes.get_mut(&key) else {
            return;
        };
        if let Some(old) = std::mem::replace(&mut process.timer, due) {
            self.timers.remove(&(old, key));
        }
        self.timers.extend(due.map(|due| (due, key)));
    }

    fn finish(&mut self, key: Key, mut exit: Exit, now: Now) {
        self.set_timer(key, None);
        let Some(process) = self.processes.get_mut(&key) else {
            return;
        };
        exit.end_time_ms = now.wall_ms;
        exit.detail
            .truncate(exit.detail.floor_char_boundary(MAX_DETAIL));
        process.phase = Phase::Ended(exit.clone());
        let after = process.order.after.take();
        self.effects.push_back(Effect::Exited(key, exit));
        self.release_successors(key, after);
    }
}

impl<T> Process<T> {
    /// The driver's number of the process, while it runs.
    pub fn number(&self) -> Option<u32> {
        if let Phase::Running(number) = self.phase {
            Some(number)
        } else {
            None
        }
    }

    /// The exit, once the process has ended.
    pub fn exit(&self) -> Option<&Exit> {
        if let Phase::Ended(exit) = &self.phase {
            Some(exit)
        } else {
            None
        }
    }

    /// The end of the process's time limit, if it has one.
    fn limit_due_ms(&self) -> Option<u64> {
        let limit_ms = self.order.time_limit_ms;
        (limit_ms > 0).then(|| self.start_boot_ms.saturating_add(limit_ms))
    }
}

fn not_started(why: &str) -> Exit {
    Exit {
        end: End::NotStarted,
        detail: why.to_owned(),
        ..Exit::default()
    }
}
