//! The driver's calls in the life of a process: it is made, it runs, and it ends.

use super::{Effect, MAX_DETAIL, Now, Phase, Process, Signal, Table};
use crate::{End, Exit, Key, details};

impl<T> Table<T> {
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

    pub(super) fn finish(&mut self, key: Key, mut exit: Exit, now: Now) {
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
