//! A job's failures, grouped by cause. The groups are updated incrementally, so that a summary needs no scan of tasks.

use std::collections::BTreeMap;

use proto::v1::Cause;

use super::EndedAttempt;
use crate::limits;

/// Failures of one kind: cause, exit code, signal.
pub(crate) type Kind = (i32, i32, i32);

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Failures {
    pub groups: BTreeMap<Kind, Group>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Group {
    pub count: u32,
    /// Some of the tasks, in ascending order.
    pub ordinals: Vec<u32>,
    /// The detail of the group's first failure.
    pub detail: Box<str>,
}

/// Whether an end for this cause is the grid's fault and not the task's own (exit code 125).
pub(crate) fn grid_is_to_blame(cause: Cause) -> bool {
    match cause {
        Cause::SpotReclaimed
        | Cause::Preempted
        | Cause::WorkerLost
        | Cause::StageIn
        | Cause::StageOut
        | Cause::QueueTimeLimit
        | Cause::Infeasible
        | Cause::Dependency
        | Cause::Cancelled
        | Cause::Unspecified => true,
        Cause::ExitCode
        | Cause::Signal
        | Cause::OutOfMemory
        | Cause::TimeLimit
        | Cause::Stalled
        | Cause::CommandNotFound
        | Cause::Gang
        | Cause::CommandNotExecutable => false,
    }
}

/// The exit code that a shell would report for this end.
fn shell_code(cause: Cause, exit_code: i32, signal: i32) -> i32 {
    match cause {
        Cause::ExitCode => exit_code,
        Cause::Signal => 128 + signal,
        Cause::OutOfMemory => 137,
        Cause::TimeLimit | Cause::Stalled => 124,
        Cause::CommandNotExecutable => 126,
        Cause::CommandNotFound => 127,
        Cause::SpotReclaimed
        | Cause::Preempted
        | Cause::WorkerLost
        | Cause::StageIn
        | Cause::StageOut
        | Cause::QueueTimeLimit
        | Cause::Infeasible
        | Cause::Dependency
        | Cause::Cancelled
        | Cause::Gang
        | Cause::Unspecified => 125,
    }
}

fn kind_of(fact: &EndedAttempt) -> Kind {
    let exit_code = if fact.cause == Cause::ExitCode {
        fact.exit_code
    } else {
        0
    };
    let signal = if matches!(fact.cause, Cause::Signal | Cause::OutOfMemory) {
        fact.signal
    } else {
        0
    };
    (fact.cause as i32, exit_code, signal)
}

impl Failures {
    /// Adds consecutive tasks that failed for one cause without any attempt.
    pub fn add_run(&mut self, first: u32, count: u32, cause: Cause) {
        let mut kind = (cause as i32, 0, 0);
        if self.groups.len() >= limits::FAILURE_GROUPS && !self.groups.contains_key(&kind) {
            kind = *self
                .groups
                .keys()
                .next_back()
                .expect("there are many groups");
        }
        let group = self.groups.entry(kind).or_default();
        group.count += count;
        group
            .ordinals
            .extend(first..first + count.min(limits::FAILURE_INDEXES as u32));
        group.ordinals.sort_unstable();
        group.ordinals.dedup();
        group.ordinals.truncate(limits::FAILURE_INDEXES);
    }

    pub fn add(&mut self, ordinal: u32, fact: &EndedAttempt) {
        let mut kind = kind_of(fact);
        if self.groups.len() >= limits::FAILURE_GROUPS && !self.groups.contains_key(&kind) {
            kind = *self
                .groups
                .keys()
                .next_back()
                .expect("there are many groups");
        }
        let group = self.groups.entry(kind).or_default();
        if group.count == 0 {
            group.detail = fact.detail.clone();
        }
        group.count += 1;
        if let Err(place) = group.ordinals.binary_search(&ordinal) {
            group.ordinals.insert(place, ordinal);
            group.ordinals.truncate(limits::FAILURE_INDEXES);
        }
    }

    /// A retry takes a failed task out of its group.
    pub fn remove(&mut self, ordinal: u32, fact: &EndedAttempt) {
        let mut kind = kind_of(fact);
        if !self.groups.contains_key(&kind) {
            // The task was counted in the last group because there were too many groups.
            let Some(last) = self.groups.keys().next_back() else {
                return;
            };
            kind = *last;
        }
        let Some(group) = self.groups.get_mut(&kind) else {
            return;
        };
        group.count -= 1;
        group.ordinals.retain(|one| *one != ordinal);
        if group.count == 0 {
            self.groups.remove(&kind);
        }
    }

    /// The group that represents the job: a task's own failure outranks the grid's, then the highest shell code wins.
    /// Nodes that were stopped because of another come last.
    pub fn decisive(&self) -> Option<(&Kind, &Group)> {
        self.groups
            .iter()
            .max_by_key(|((cause, exit_code, signal), _)| {
                let cause = Cause::try_from(*cause).unwrap_or_default();
                let code = shell_code(cause, *exit_code, *signal);
                (
                    cause != Cause::Gang,
                    !grid_is_to_blame(cause),
                    code,
                    std::cmp::Reverse(cause as i32),
                )
            })
    }

    /// The cause, exit code and signal that represent the job.
    pub fn verdict(&self) -> (Cause, Option<i32>, i32) {
        let Some(((cause, exit_code, signal), _)) = self.decisive() else {
            return (Cause::Unspecified, None, 0);
        };
        let cause = Cause::try_from(*cause).unwrap_or_default();
        (
            cause,
            (cause == Cause::ExitCode).then_some(*exit_code),
            *signal,
        )
    }

    /// The number of tasks that failed through the grid's fault.
    pub fn by_the_grid(&self) -> u64 {
        let of_the_grid =
            |kind: &Kind| grid_is_to_blame(Cause::try_from(kind.0).unwrap_or_default());
        self.groups
            .iter()
            .filter(|(kind, _)| of_the_grid(kind))
            .map(|(_, group)| u64::from(group.count))
            .sum()
    }
}
