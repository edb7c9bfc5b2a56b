//! Ending processes: on request, and when the session's deadline, a time limit or a grace period is over.

use super::{Effect, Now, Phase, Signal, Table};
use crate::{End, Exit, Key};

impl<T> Table<T> {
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

    pub(super) fn set_timer(&mut self, key: Key, due: Option<u64>) {
        let Some(process) = self.processes.get_mut(&key) else {
            return;
        };
        if let Some(old) = std::mem::replace(&mut process.timer, due) {
            self.timers.remove(&(old, key));
        }
        self.timers.extend(due.map(|due| (due, key)));
    }
}
