//! A table is taken apart and put together again when its keeper is upgraded.

use super::{Order, Phase, Process, Signal, Table};
use crate::{End, Exit};

/// The progress of an order. Without a number and an exit it waits.
#[derive(Debug)]
pub struct OrderProgress {
    /// The driver's number of the process, while that runs.
    pub number: Option<u32>,
    /// The exit, once the process has ended.
    pub exit: Option<Exit>,
    /// The process's start, in milliseconds since the Unix epoch.
    pub start_time_ms: i64,
    /// The process's start by `CLOCK_BOOTTIME`.
    pub start_boot_ms: u64,
    /// The reason why the process was told to end, and the strongest signal.
    pub told: Option<(End, Signal)>,
    /// The end of the time limit or of the grace period.
    pub timer: Option<u64>,
}

impl<T> Process<T> {
    /// The order's progress; none while its process is starting or ending: part of its state is then with the driver.
    pub fn course(&self) -> Option<OrderProgress> {
        // The pattern lists every field, so that a new one can't be left out of the handover by mistake.
        let Self {
            order: _,
            ref phase,
            start_time_ms,
            start_boot_ms,
            reason,
            signal,
            timer,
        } = *self;
        if matches!(phase, Phase::Starting | Phase::Leaving) {
            return None;
        }

        Some(OrderProgress {
            number: self.number(),
            exit: self.exit().cloned(),
            start_time_ms,
            start_boot_ms,
            told: reason.zip(signal),
            timer,
        })
    }
}

impl<T> Table<T> {
    /// Enters a process of an earlier table as it was there, in any order. Nothing is told to the agent.
    pub fn restore(&mut self, order: Order<T>, progress: OrderProgress) {
        let OrderProgress {
            number,
            exit,
            start_time_ms,
            start_boot_ms,
            told,
            timer,
        } = progress;
        let key = order.key;
        let (reason, signal) = told.unzip();

        let phase = match (exit, number) {
            (Some(exit), _) => Phase::Ended(exit),
            (None, Some(number)) => Phase::Running(number),
            (None, None) => Phase::Waiting,
        };
        if matches!(phase, Phase::Waiting) {
            self.enqueue(&order);
        }

        self.total_weight += order.weight;
        let process = Process {
            order,
            phase,
            start_time_ms,
            start_boot_ms,
            reason,
            signal,
            timer: None,
        };
        self.processes.insert(key, process);
        self.set_timer(key, timer);
    }
}
