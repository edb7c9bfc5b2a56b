//! Stopping attempts, at the grid's request or because the machine is reclaimed.

use proto::v1::{Cause, Kill, Resources};

use super::{Attempt, AttemptState, ends::end_without_exit, limits::Limit};
use crate::{AttemptError, Core, Effect, Key};

impl Core {
    /// Whether the grid has stopped the attempt for good. Its last checkpoint is saved, but nobody should wait for S3 then.
    pub fn is_cancelled(&self, key: &Key) -> bool {
        let kill = self.attempts.all.get(key).and_then(|attempt| attempt.kill);
        kill.is_some_and(|cause| cause != Cause::ExitCode && !may_be_retried(cause))
    }

    pub(super) fn kill(&mut self, kill: Kill) {
        let cause = match kill.cause() {
            Cause::Unspecified => Cause::Cancelled,
            cause => cause,
        };
        let Some(key) = kill.attempt.map(Key::from) else {
            return;
        };
        if self.ended.contains(&key) || self.dying.contains_key(&key) {
            return;
        }
        let failure = || AttemptError {
            cause,
            detail: String::new(),
            retryable: may_be_retried(cause),
        };
        let Some(attempt) = self.attempts.all.get_mut(&key) else {
            // The grant never arrived, or was lost with the previous agent. The grid still needs an end.
            let attempt = Attempt {
                stage: AttemptState::Reported,
                resources: Resources::default(),
                has_outputs: false,
                checkpoint: None,
                limit: Limit::default(),
                kill: Some(cause),
                bound: None,
                is_node: false,
                start: None,
                known_to_keeper: false,
                has_directory: false,
            };
            self.attempts.all.insert(key, attempt);
            self.push_end(key, end_without_exit(failure(), self.wall_ms));
            return;
        };
        let first = attempt.kill.is_none();
        let is_mild = yields_to_own_end(cause);
        // A mild cause hides no other, but another node's failure does undo node 0's success.
        if first || !is_mild || attempt.kill == Some(Cause::ExitCode) {
            attempt.kill = Some(cause);
        }
        match &mut attempt.stage {
            AttemptState::Waiting { .. } | AttemptState::Ready { .. } => {
                self.end_with(key, failure())
            }
            AttemptState::Preparing { .. } | AttemptState::PreparingAhead { .. } => {
                self.effects.push(Effect::BreakOff { key });
                self.end_with(key, failure());
            }
            AttemptState::Ordered { .. }
            | AttemptState::Withdrawn { .. }
            | AttemptState::Spawning
            | AttemptState::Running { .. } => {
                if first && kill.max_grace_ms != Some(0) {
                    self.effects.push(Effect::Stop {
                        key,
                        immediately: cause == Cause::ExitCode,
                    });
                }
            }
            // The process has succeeded, and its work would be lost.
            AttemptState::StagingOut { .. } if is_mild && cause != Cause::Gang => {}
            AttemptState::StagingOut { exit } => {
                let exit = std::mem::take(exit);
                self.effects.push(Effect::BreakOff { key });
                self.report_exit(key, exit, Some(cause));
            }
            AttemptState::KeepingFiles { .. } if cause == Cause::TimeLimit => {}
            AttemptState::KeepingFiles { .. } => self.break_off_keeping(key),
            // The save goes on: a `retry` begins from it.
            AttemptState::Saving { kill, .. } if !is_mild => *kill = Some(cause),
            // The process had ended before the kill arrived.
            AttemptState::Saving { .. } | AttemptState::Reported => {}
        }
        if let Some(max_grace_ms) = kill.max_grace_ms {
            self.set_bound(key, max_grace_ms);
        }
    }

    /// Repeats the order to stop an attempt, which may have been lost with the previous connection to the keeper.
    pub(crate) fn repeat_stop(&mut self, key: Key) {
        let Some(Attempt {
            kill: Some(cause),
            bound,
            ..
        }) = self.attempts.all.get(&key)
        else {
            return;
        };
        let immediately =
            *cause == Cause::ExitCode || bound.is_some_and(|bound| bound.is_over(self.now_ms));
        self.effects.push(Effect::Stop { key, immediately });
        self.limit_grace(key);
    }

    /// Asks running attempts to stop for a Spot reclaim. Attempts already stopping keep their cause and grace period.
    pub(crate) fn reclaim_running(&mut self) {
        for key in self.attempts.with_process().collect::<Vec<_>>() {
            let Some(attempt) = self.attempts.all.get_mut(&key) else {
                continue;
            };
            if *attempt.kill.get_or_insert(Cause::SpotReclaimed) == Cause::SpotReclaimed {
                self.effects.push(Effect::Stop {
                    key,
                    immediately: false,
                });
            }
        }
    }

    /// Ends what is left, because the machine is taken back: processes, and uploads that nobody could complete.
    pub(crate) fn kill_reclaimed(&mut self) {
        for key in self.attempts.keys().collect::<Vec<_>>() {
            let Some(attempt) = self.attempts.all.get_mut(&key) else {
                continue;
            };
            match &mut attempt.stage {
                AttemptState::Ordered { .. }
                | AttemptState::Withdrawn { .. }
                | AttemptState::Spawning
                | AttemptState::Running { .. } => {
                    self.effects.push(Effect::Stop {
                        key,
                        immediately: true,
                    });
                }
                AttemptState::StagingOut { exit } => {
                    let exit = std::mem::take(exit);
                    self.effects.push(Effect::BreakOff { key });
                    self.report_exit(key, exit, Some(Cause::SpotReclaimed));
                }
                AttemptState::Saving { .. } => self.break_off_saving(key, Cause::SpotReclaimed),
                AttemptState::KeepingFiles { .. } => self.break_off_keeping(key),
                AttemptState::Waiting { .. }
                | AttemptState::Preparing { .. }
                | AttemptState::PreparingAhead { .. }
                | AttemptState::Ready { .. }
                | AttemptState::Reported => {}
            }
        }
    }
}

/// Whether a task that was told to stop for this may run elsewhere.
pub(super) fn may_be_retried(kill: Cause) -> bool {
    matches!(
        kill,
        Cause::SpotReclaimed | Cause::Preempted | Cause::Gang | Cause::WorkerLost
    )
}

/// Whether a process that ends by itself before such a stop reaches it is reported with its own end.
pub(super) fn yields_to_own_end(kill: Cause) -> bool {
    matches!(
        kill,
        Cause::SpotReclaimed | Cause::Preempted | Cause::Gang | Cause::ExitCode
    )
}
