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
        let Self {
            order: _,
            ref phase,
            start_time_ms,
            start_boot_ms,
            reason,
            signal,
            timer,
        } = *self;
        let number = self.number();
        let exit = self.exit().cloned();
        let told = reason.zip(signal);
        let course = OrderProgress {
            number,
            exit,
            start_time_ms,
            start_boot_ms,
            told,
            timer,
        };
        (!matches!(phase, Phase::Starting | Phase::Leaving)).then_some(course)
    }
}

impl<T> Table<T> {
    /// Enters a process of an earlier table as it was there, in any order. Nothing is told to the agent.
    pub fn restore(&mut self, order: Order<T>, course: OrderProgress) {
        let OrderProgress {
            number,
            exit,
            start_time_ms,
            start_boot_ms,
            told,
            timer,
        } = course;
        let key = order.key;
        let (reason, signal) = told.unzip();
        let phase = exit
            .map(Phase::Ended)
            .or(number.map(Phase::Running))
            .unwrap_or(Phase::Waiting);
        if matches!(phase, Phase::Waiting) {
            match order.after {
                Some(after) => self.successors.entry(after).or_default().push(key),
                None => self.waiting.push_back(key),
            }
        }
        self.total_weight += order.weight;
        self.processes.insert(
            key,
            Process {
                order,
                phase,
                start_time_ms,
                start_boot_ms,
                reason,
                signal,
                timer: None,
            },
        );
        self.set_timer(key, timer);
    }
}
