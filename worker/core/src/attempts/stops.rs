//! Stopping attempts, at the grid's request or because the machine is reclaimed.

use proto::v1::{Cause, Kill, Resources};

use super::{Attempt, AttemptState, ends::unstarted, limits::Limit};
use crate::{Core, Effect, Failure, Key};

impl Core {
    /// Whether the grid has stopped the attempt for good. Its last checkpoint is saved, but nobody should wait for S3 then.
    pub fn is_cancelled(&self, key: &Key) -> bool {
        self.attempts.all.get(key).and_then(|attempt| attempt.kill).is_some_and(|cause| !may_be_retried(cause))
    }

    pub(super) fn kill(&mut self, kill: Kill) {
        let cause = match kill.cause() {
            Cause::Unspecified => Cause::Cancelled,
            cause => cause,
        };
        let Some(key) = kill.attempt.map(Key::from) else { return };
        if self.ended.contains(&key) || self.dying.contains_key(&key) {
            return;
        }
        let failure = || Failure { cause, detail: String::new(), retryable: false };
        let Some(attempt) = self.attempts.all.get_mut(&key) else {
            // The grant never arrived, or was lost with the previous agent. The grid still needs an end.
            let attempt = Attempt {
                stage: AttemptState::Reported,
                resources: Resources::default(),
                outputs: false,
                checkpoint: None,
                limit: Limit::default(),
                kill: Some(cause),
                kept: false,
                directory: false,
            };
            self.attempts.all.insert(key, attempt);
            self.push_end(key, unstarted(failure(), self.wall_ms));
            return;
        };
        let first = attempt.kill.replace(cause).is_none();
        match &mut attempt.stage {
            AttemptState::Waiting { .. } => self.end_with(key, failure()),
            AttemptState::Preparing { .. } | AttemptState::PreparingAhead { .. } => {
                self.effects.push(Effect::BreakOff { key });
                self.end_with(key, failure());
            }
            AttemptState::Ordered { .. }
            | AttemptState::Withdrawn { .. }
            | AttemptState::Spawning
            | AttemptState::Running { .. } => {
                if first {
                    self.effects.push(Effect::Stop { key, immediately: false });
                }
            }
            AttemptState::StagingOut { exit } => {
                let exit = std::mem::take(exit);
                self.effects.push(Effect::BreakOff { key });
                self.report_exit(key, exit, Some(cause));
            }
            // The save goes on: a `retry` begins from it.
            AttemptState::Saving { kill, .. } => *kill = Some(cause),
            // The end was reported before the kill arrived.
            AttemptState::Reported => {}
        }
    }

    /// Asks running attempts to stop for a Spot reclaim. Attempts already stopping keep their cause and grace period.
    pub(crate) fn reclaim_running(&mut self) {
        for key in self.attempts.with_process().collect::<Vec<_>>() {
            let Some(attempt) = self.attempts.all.get_mut(&key) else { continue };
            if *attempt.kill.get_or_insert(Cause::SpotReclaimed) == Cause::SpotReclaimed {
                self.effects.push(Effect::Stop { key, immediately: false });
            }
        }
    }

    /// Ends what is left, because the machine is taken back: processes, and uploads that nobody could complete.
    pub(crate) fn kill_reclaimed(&mut self) {
        for key in self.attempts.keys().collect::<Vec<_>>() {
            let Some(attempt) = self.attempts.all.get_mut(&key) else { continue };
            match &mut attempt.stage {
                AttemptState::Ordered { .. }
                | AttemptState::Withdrawn { .. }
                | AttemptState::Spawning
                | AttemptState::Running { .. } => {
                    self.effects.push(Effect::Stop { key, immediately: true });
                }
                AttemptState::StagingOut { exit } => {
                    let exit = std::mem::take(exit);
                    self.effects.push(Effect::BreakOff { key });
                    self.report_exit(key, exit, Some(Cause::SpotReclaimed));
                }
                AttemptState::Saving { .. } => self.break_off_saving(key),
                AttemptState::Waiting { .. }
                | AttemptState::Preparing { .. }
                | AttemptState::PreparingAhead { .. }
                | AttemptState::Reported => {}
            }
        }
    }
}

/// Whether a task that was told to stop for this may run elsewhere.
pub(super) fn may_be_retried(kill: Cause) -> bool {
    kill == Cause::SpotReclaimed
}
