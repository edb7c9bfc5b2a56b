//! Stopping attempts, at the grid's request or because the machine is reclaimed.

use proto::v1::{Cause, Kill, Resources, report_item::Item};

use super::{
    Attempt, AttemptState, ends::end_without_exit, failed_files::spares_files, limits::Limit,
};
use crate::{AttemptError, Core, Effect, Key};

impl Attempt {
    /// Records why the attempt is told to stop, unless an earlier cause takes precedence.
    fn record_kill(&mut self, cause: Cause) {
        let takes_precedence = match self.kill {
            None => true,
            // Any later stop undoes node 0's success, for example another node's failure.
            Some(Cause::ExitCode) => true,
            // A cause that yields to the process's own end hides no other cause.
            Some(_) => !yields_to_own_end(cause),
        };
        if takes_precedence {
            self.kill = Some(cause);
        }
    }
}

impl Core {
    /// Whether the grid has stopped the attempt for good. Its last checkpoint is saved, but nobody should wait for S3 then.
    pub fn is_cancelled(&self, key: &Key) -> bool {
        let kill = self.attempts.all.get(key).and_then(|attempt| attempt.kill);
        kill.is_some_and(|cause| cause != Cause::ExitCode && !may_be_retried(cause))
    }

    /// Takes the grid's order to stop an attempt.
    pub(super) fn kill(&mut self, kill: Kill) {
        let Some(key) = kill.attempt.map(Key::from) else {
            return;
        };
        if self.ended.contains(&key) || self.dying.contains_key(&key) {
            return;
        }

        let cause = match kill.cause() {
            Cause::Unspecified => Cause::Cancelled,
            cause => cause,
        };
        if !self.attempts.contains(&key) {
            return self.end_unknown_attempt(key, cause);
        }

        self.stop_attempt(key, cause, kill.max_grace_ms);
        if let Some(max_grace_ms) = kill.max_grace_ms {
            self.set_bound(key, max_grace_ms);
        }
    }

    /// Reports the end of a killed attempt whose grant never arrived, or was lost with the previous agent. The grid
    /// still needs an end.
    fn end_unknown_attempt(&mut self, key: Key, cause: Cause) {
        let attempt = Attempt {
            stage: AttemptState::Reported,
            task: None,
            fault: None,
            resources: Resources::default(),
            has_outputs: false,
            checkpoint: None,
            limit: Limit::default(),
            stall: None,
            kill: Some(cause),
            bound: None,
            is_node: false,
            start: None,
            known_to_keeper: false,
            has_directory: false,
        };
        self.attempts.all.insert(key, attempt);

        let ended = end_without_exit(stopped_before_start(cause), self.wall_ms);
        self.queue_report(key, Item::Ended(ended));
    }

    /// Records the cause of a stop, and interrupts whatever the attempt is doing in its stage.
    pub(super) fn stop_attempt(&mut self, key: Key, cause: Cause, max_grace_ms: Option<u64>) {
        let Some(attempt) = self.attempts.all.get_mut(&key) else {
            return;
        };
        let is_first_stop = attempt.kill.is_none();
        attempt.record_kill(cause);

        match &mut attempt.stage {
            AttemptState::Waiting { .. } | AttemptState::Ready { .. } => {
                self.end_with(key, stopped_before_start(cause));
            }
            AttemptState::Preparing { .. } | AttemptState::PreparingAhead { .. } => {
                self.effects.push(Effect::BreakOff { key });
                self.end_with(key, stopped_before_start(cause));
            }
            AttemptState::Ordered { .. }
            | AttemptState::Withdrawn { .. }
            | AttemptState::Spawning
            | AttemptState::Running { .. } => {
                // Without a grace period, `enforce_bounds` kills the process at once.
                let has_grace = max_grace_ms != Some(0);
                if is_first_stop && has_grace {
                    let node_0_has_succeeded = cause == Cause::ExitCode;
                    self.effects.push(Effect::Stop {
                        key,
                        immediately: node_0_has_succeeded,
                    });
                }
            }
            AttemptState::StagingOut { exit } => {
                // The process has succeeded, so its work is kept if the stop allows. A failed gang publishes nothing.
                let upload_goes_on = yields_to_own_end(cause) && cause != Cause::Gang;
                if !upload_goes_on {
                    let exit = std::mem::take(exit);
                    self.effects.push(Effect::BreakOff { key });
                    self.report_exit(key, exit, Some(cause));
                }
            }
            AttemptState::KeepingFiles { .. } => {
                if !spares_files(cause) {
                    self.break_off_keeping(key);
                }
            }
            // The save goes on, because a `retry` begins from it. Only the reported cause may change.
            AttemptState::Saving { kill, .. } => {
                if !yields_to_own_end(cause) {
                    *kill = Some(cause);
                }
            }
            AttemptState::Reported => {}
        }
    }

    /// Repeats the order to stop an attempt, which may have been lost with the previous connection to the keeper.
    pub(crate) fn repeat_stop(&mut self, key: Key) {
        let Some(attempt) = self.attempts.all.get(&key) else {
            return;
        };
        let Some(cause) = attempt.kill else {
            return;
        };

        let node_0_has_succeeded = cause == Cause::ExitCode;
        let is_grace_over = attempt
            .bound
            .is_some_and(|bound| bound.is_over(self.now_ms));
        self.effects.push(Effect::Stop {
            key,
            immediately: node_0_has_succeeded || is_grace_over,
        });
        self.limit_grace(key);
    }

    /// Asks running attempts to stop for a Spot reclaim. Attempts already stopping keep their cause and grace period.
    pub(crate) fn reclaim_running(&mut self) {
        for key in self.attempts.with_process().collect::<Vec<_>>() {
            let Some(attempt) = self.attempts.all.get_mut(&key) else {
                continue;
            };

            if matches!(attempt.kill, None | Some(Cause::SpotReclaimed)) {
                attempt.kill = Some(Cause::SpotReclaimed);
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

/// The failure of an attempt that was told to stop before it had a process.
fn stopped_before_start(cause: Cause) -> AttemptError {
    AttemptError {
        cause,
        detail: String::new(),
        retryable: may_be_retried(cause),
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
