//! The last save of an attempt's checkpoint, and the deletion of a task's checkpoints.
//!
//! *Invariant*: an end is reported after the last save, so that the next attempt finds it; and checkpoints are deleted only
//! after the grid has accepted the task's success.

use proto::v1::{Cause, Ended, JobSpec};

use super::AttemptState;
use crate::{AttemptError, Core, Effect, End, Exit, Key};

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
}

/// Whether a process had the chance to finish its writes. The folder of one that crashed or was killed may be half written,
/// and must not replace the checkpoint before.
pub(super) fn ended_in_order(exit: &Exit) -> bool {
    matches!(
        exit.end,
        End::ExitCode | End::Signal | End::TimeLimit | End::Stopped
    ) && matches!(exit.signal, 0 | SIGTERM)
        && !CRASH_CODES.contains(&exit.exit_code)
        && !exit.killed
}

impl Core {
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
        let asked = |job: Checkpointing| {
            exit.exit_code != 0 && u32::try_from(exit.exit_code) == Ok(job.requeue_exit)
        };
        if kill.is_none() && attempt.checkpoint.is_some_and(asked) {
            // A free requeue without its checkpoint would repeat the same work again and again.
            return self.report_staging(key, exit, Err(failure));
        }
        exit.detail = crate::details::join(&exit.detail, &failure.detail);
        self.report_exit(key, exit, kill);
    }

    /// Gives up the last save of an attempt, because its machine is reclaimed or its stop allows no more time.
    pub(super) fn break_off_saving(&mut self, key: Key, cause: Cause) {
        self.effects.push(Effect::BreakOff { key });
        let limit = match cause {
            Cause::SpotReclaimed => "before the Spot interruption",
            _ => "within the time that its stop allowed",
        };
        let detail = format!("the last checkpoint was not saved {limit}");
        self.checkpoint_saved(
            key,
            Err(AttemptError {
                cause,
                detail,
                retryable: true,
            }),
        );
    }

    /// Takes note of an end that the grid has accepted. A task with outputs has succeeded only when they are published,
    /// and a node only when all nodes have.
    pub(crate) fn delete_checkpoints_after(&mut self, key: Key, ended: &Ended) {
        let publishes = ended
            .manifest
            .as_ref()
            .is_some_and(|manifest| manifest.entry_count > 0);
        let succeeded = ended.cause() == Cause::ExitCode && ended.exit_code == 0 && !publishes;
        let attempt = self.attempts.all.get(&key);
        if succeeded
            && attempt.is_some_and(|attempt| attempt.checkpoint.is_some() && !attempt.is_node)
        {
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
