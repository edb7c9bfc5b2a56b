//! The last save of an attempt's checkpoint, and the deletion of a task's checkpoints.
//!
//! *Invariant*: an end is reported after the last save, so that the next attempt finds it; and checkpoints are deleted only
//! after the grid has accepted the task's success.

use proto::v1::{Cause, Ended, JobSpec};

use super::AttemptState;
use crate::{AttemptError, Core, Effect, End, Exit, Key, details};

const SIGTERM: i32 = 15;
/// The exit codes of a shell whose program died of SIGILL, SIGABRT, SIGBUS, SIGFPE, SIGKILL or SIGSEGV.
const CRASH_CODES: [i32; 6] = [132, 134, 135, 136, 137, 139];

/// The core's view of a job's checkpoint settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Checkpointing {
    /// The exit code by which a task asks to go on from its checkpoint; 0: none.
    pub requeue_exit: u32,
}

impl Checkpointing {
    /// The job's settings; `None` for a job without a checkpoint.
    pub fn of(spec: &JobSpec) -> Option<Self> {
        spec.checkpoint.is_some().then_some(Self {
            requeue_exit: spec.requeue_exit,
        })
    }

    /// Whether a task asks with this exit code to go on from its checkpoint.
    fn is_requeue(self, exit_code: i32) -> bool {
        exit_code != 0 && u32::try_from(exit_code) == Ok(self.requeue_exit)
    }
}

/// Whether a process had the chance to finish its writes. The folder of one that crashed or was killed may be half written,
/// and must not replace the checkpoint before.
pub(super) fn ended_in_order(exit: &Exit) -> bool {
    let is_ordinary_end = matches!(
        exit.end,
        End::ExitCode | End::Signal | End::TimeLimit | End::Stalled | End::Stopped
    );
    let died_of_other_signal = exit.signal != 0 && exit.signal != SIGTERM;
    let crashed_behind_shell = CRASH_CODES.contains(&exit.exit_code);

    is_ordinary_end && !died_of_other_signal && !crashed_behind_shell && !exit.killed
}

impl Core {
    /// Reports the end of an attempt whose last save is over. A failed save only adds to the detail, unless the task has
    /// asked for a requeue: then the attempt ends with the save's failure.
    pub(crate) fn checkpoint_saved(&mut self, key: Key, result: Result<(), AttemptError>) {
        let Some(attempt) = self.attempts.all.get_mut(&key) else {
            return;
        };
        let AttemptState::Saving { exit, kill } = &mut attempt.stage else {
            return;
        };
        let mut exit = std::mem::take(exit);
        let kill = *kill;

        let Err(failure) = result else {
            return self.report_exit(key, exit, kill);
        };

        let asks_for_requeue = attempt
            .checkpoint
            .is_some_and(|checkpoint| checkpoint.is_requeue(exit.exit_code));
        if asks_for_requeue && kill.is_none() {
            // A free requeue without its checkpoint would repeat the same work again and again.
            return self.report_staging(key, exit, Err(failure));
        }

        exit.detail = details::join(&exit.detail, &failure.detail);
        self.report_exit(key, exit, kill);
    }

    /// Gives up the last save of an attempt, because its machine is reclaimed or its stop allows no more time.
    pub(super) fn break_off_saving(&mut self, key: Key, cause: Cause) {
        self.effects.push(Effect::BreakOff { key });

        let limit = match cause {
            Cause::SpotReclaimed => "before the Spot interruption",
            _ => "within the time that its stop allowed",
        };
        let failure = AttemptError {
            cause,
            detail: format!("the last checkpoint was not saved {limit}"),
            retryable: true,
        };
        self.checkpoint_saved(key, Err(failure));
    }

    /// Deletes a task's checkpoints if this end, which the grid has accepted, is its success. A task with outputs has
    /// succeeded only when they are published, and a node only when all nodes have.
    pub(crate) fn delete_checkpoints_after(&mut self, key: Key, ended: &Ended) {
        let Some(attempt) = self.attempts.all.get(&key) else {
            return;
        };
        if attempt.checkpoint.is_none() || attempt.is_node {
            return;
        }

        let has_succeeded = ended.cause() == Cause::ExitCode && ended.exit_code == 0;
        let awaits_publication = ended
            .manifest
            .as_ref()
            .is_some_and(|manifest| manifest.entry_count > 0);
        if has_succeeded && !awaits_publication {
            self.effects.push(Effect::DeleteCheckpoints { key });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_or_a_kill_behind_a_shell_saves_nothing() {
        let stopped = Exit {
            end: End::Stopped,
            signal: SIGTERM,
            ..Exit::default()
        };
        assert!(ended_in_order(&stopped));
        assert!(ended_in_order(&Exit {
            exit_code: 85,
            ..Exit::default()
        }));
        assert!(!ended_in_order(&Exit {
            killed: true,
            ..stopped
        }));
        assert!(!ended_in_order(&Exit {
            exit_code: 139,
            ..Exit::default()
        }));
    }
}
