//! Ending processes: on request, and when the session's deadline, a time limit or a grace period is over.

use super::{Effect, Now, Phase, Signal, Table};
use crate::{
    End, Key,
    timer::{Timer, earliest},
};

impl<T> Table<T> {
    /// The time when [`Table::on_time`] has something to do, by `CLOCK_BOOTTIME`.
    pub fn next_due_ms(&self) -> Option<u64> {
        let timer_ms = self.timers.first().map(|timer| timer.due_ms);
        if self.expired {
            return timer_ms;
        }

        let deadline_ms = self.standing.map(|standing| standing.deadline_ms);
        earliest([deadline_ms, timer_ms])
    }

    /// Does what is due: the session's deadline, time limits, graces.
    pub fn on_time(&mut self, now: Now) {
        if !self.expired && self.is_past_deadline(now.boot_ms) {
            self.expire_session(now);
        }

        while let Some(timer) = self.timers.first().copied()
            && timer.is_due(now.boot_ms)
        {
            self.timers.pop_first();
            self.timer_fired(timer.key, now);
        }
    }

    /// Tells the agent that the session's deadline has passed, and kills all processes.
    fn expire_session(&mut self, now: Now) {
        self.expired = true;
        self.effects.push_back(Effect::Expired);

        for key in self.live_keys(|_| true) {
            self.end(key, End::Expired, Signal::Kill, now);
        }
    }

    /// Sends SIGTERM at the end of a process's time limit, or SIGKILL at the end of its grace period.
    fn timer_fired(&mut self, key: Key, now: Now) {
        let Some(process) = self.processes.get_mut(&key) else {
            return;
        };
        process.timer = None;

        let signal = match process.signal {
            None => Signal::Ask,
            Some(_) => Signal::Kill,
        };
        // A process that was signalled before keeps its first reason.
        self.end(key, End::TimeLimit, signal, now);
    }

    /// Applies the time limit to a process that is still being made. Afterwards [`Table::signal`] tells the driver whether
    /// to give that up.
    pub fn check_slow_start(&mut self, key: Key, now: Now) {
        let Some(process) = self.processes.get(&key) else {
            return;
        };

        if process
            .limit_due_ms()
            .is_some_and(|due_ms| due_ms <= now.boot_ms)
        {
            self.end(key, End::TimeLimit, Signal::Ask, now);
        }
    }

    /// Lets the run time of a process that is being made count from now, because its wait so far was the worker's.
    pub fn restart_clock(&mut self, key: Key, now: Now) {
        if let Some(process) = self.processes.get_mut(&key) {
            process.start_time_ms = now.wall_ms;
            process.start_boot_ms = now.boot_ms;
        }
    }

    /// Ends a process. A repeat can strengthen the signal, but the first reason stays.
    pub fn end(&mut self, key: Key, reason: End, signal: Signal, now: Now) {
        let Some(process) = self.processes.get_mut(&key) else {
            return;
        };

        match process.phase {
            Phase::Ended(_) => {}
            Phase::Waiting => self.finish_unstarted(key, reason, now),
            // `made` sends the signal, once the process exists.
            Phase::Starting => {
                process.reason.get_or_insert(reason);
                process.signal = process.signal.max(Some(signal));
            }
            Phase::Running(number) => {
                let is_stronger = process.signal.is_none_or(|sent| sent < signal);
                if !is_stronger {
                    return;
                }

                let first = process.signal.is_none();
                process.reason.get_or_insert(reason);
                process.signal = Some(signal);
                self.effects.push_back(Effect::Signal {
                    key,
                    process: number,
                    signal,
                    first,
                });

                if signal == Signal::Ask {
                    let grace_end_ms = now.boot_ms.saturating_add(process.order.grace_ms);
                    self.set_timer(key, Some(grace_end_ms));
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
            let limit_due_ms = process.limit_due_ms();
            self.set_timer(key, limit_due_ms);
        }
    }

    /// Leaves a process at most this much of its grace period, whatever has begun that period.
    pub fn limit_grace(&mut self, key: Key, max_grace_ms: u64, now: Now) {
        let Some(process) = self.processes.get_mut(&key) else {
            return;
        };
        process.order.grace_ms = process.order.grace_ms.min(max_grace_ms);

        let is_in_grace = process.signal == Some(Signal::Ask);
        if is_in_grace && let Some(grace_end_ms) = process.timer {
            let latest_ms = now.boot_ms.saturating_add(max_grace_ms);
            self.set_timer(key, Some(grace_end_ms.min(latest_ms)));
        }
    }

    /// Replaces the only timer of a process; `None` cancels it.
    pub(super) fn set_timer(&mut self, key: Key, new_due_ms: Option<u64>) {
        let Some(process) = self.processes.get_mut(&key) else {
            return;
        };

        if let Some(due_ms) = process.timer {
            self.timers.remove(&Timer { due_ms, key });
        }

        process.timer = new_due_ms;
        if let Some(due_ms) = new_due_ms {
            self.timers.insert(Timer { due_ms, key });
        }
    }
}
