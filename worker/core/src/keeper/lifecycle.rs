//! The driver's calls in the life of a process: it is made, it runs, and it ends.

use super::{Effect, MAX_DETAIL, Now, Phase, Process, Signal, Table};
use crate::{End, Exit, Key, details};

impl<T> Table<T> {
    /// The number of processes that wait to be made.
    pub fn orders(&self) -> usize {
        self.waiting.len()
    }

    /// The next process to make, answered by [`Table::made`] or [`Table::not_made`].
    pub fn next_order(&mut self, now: Now) -> Option<(Key, &mut T)> {
        let key = self.pop_startable(now)?;
        let process = self.processes.get_mut(&key)?;

        process.phase = Phase::Starting;
        process.start_time_ms = now.wall_ms;
        process.start_boot_ms = now.boot_ms;
        Some((key, &mut process.order.what))
    }

    /// Takes the next order from the queue. Without a valid session, all queued orders end as expired instead.
    fn pop_startable(&mut self, now: Now) -> Option<Key> {
        let has_valid_session = self
            .standing
            .is_some_and(|standing| now.boot_ms < standing.deadline_ms);

        while let Some(key) = self.waiting.pop_front() {
            // The order may have been stopped meanwhile, or even forgotten.
            let still_waits = self.processes.get(&key).is_some_and(Process::is_waiting);
            if !still_waits {
                continue;
            }
            if has_valid_session {
                return Some(key);
            }

            self.finish_unstarted(key, End::Expired, now);
        }
        None
    }

    /// Records that the process could not be created, and reports that as its end.
    pub fn not_made(&mut self, key: Key, end: End, detail: String, now: Now) {
        // A stop may have been requested meanwhile, but the failure is the more useful reason to report.
        let exit = Exit {
            end,
            detail,
            ..Exit::default()
        };
        self.finish(key, exit, now);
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

        // A stop that was requested while the process was being created has sent no signal yet.
        let pending_reason = process.reason.take();
        let pending_signal = process.signal.take();

        self.effects.push_back(Effect::Started {
            key,
            process: number,
            start_time_ms: process.start_time_ms,
        });
        let limit_due_ms = process.limit_due_ms();
        self.set_timer(key, limit_due_ms);

        if let Some(reason) = pending_reason
            && let Some(signal) = pending_signal
        {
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
            process.reason = None;
            process.signal = None;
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
    pub fn ended(&mut self, key: Key, mut exit: Exit, now: Now) {
        let Some(process) = self.processes.get(&key) else {
            return;
        };

        exit.end = process.reason.unwrap_or(exit.end);
        exit.killed = process.signal == Some(Signal::Kill);
        exit.start_time_ms = process.start_time_ms;
        exit.run_ms = now.boot_ms.saturating_sub(process.start_boot_ms);

        let limit_ms = process.order.time_limit_ms;
        if exit.end == End::TimeLimit && limit_ms > 0 {
            let explanation = details::time_limit(exit.run_ms, limit_ms);
            exit.detail = details::join(&explanation, &exit.detail);
        }

        self.finish(key, exit, now);
    }

    /// The number of processes that live, or are about to.
    pub fn alive(&self) -> usize {
        self.live_keys(|process| !process.is_waiting()).len()
    }

    /// Records the end of an order whose process was never made.
    pub(super) fn finish_unstarted(&mut self, key: Key, end: End, now: Now) {
        let exit = Exit {
            end,
            ..Exit::default()
        };
        self.finish(key, exit, now);
    }

    /// Records a process's exit, tells the agent, and releases the processes that waited for it.
    fn finish(&mut self, key: Key, mut exit: Exit, now: Now) {
        self.set_timer(key, None);
        let Some(process) = self.processes.get_mut(&key) else {
            return;
        };

        exit.end_time_ms = now.wall_ms;
        let detail_bytes = exit.detail.floor_char_boundary(MAX_DETAIL);
        exit.detail.truncate(detail_bytes);

        process.phase = Phase::Ended(exit.clone());
        self.effects.push_back(Effect::Exited(key, exit));

        let predecessor = process.order.after.take();
        self.release_successors(key, predecessor);
    }
}
