//! The ends of attempts, and their reports.

use bytes::Bytes;
use proto::v1::{Cause, Ended, Manifest, ReportItem, Returned, report_item::Item};

use super::{
    AttemptState, DyingProcess,
    checkpoints::ended_in_order,
    nodes::LOST_COMMAND,
    stops::{may_be_retried, yields_to_own_end},
};
use crate::{
    AttemptError, Core, Effect, End, Exit, Key, details,
    timing::{DETAIL_BYTES, TINY_MS},
};

impl Core {
    pub(crate) fn exited(&mut self, key: Key, mut exit: Exit) {
        if let Some(DyingProcess { hold, resources }) = self.dying.remove(&key) {
            self.release_capacity(key, hold, &resources);
            self.forget.push(key);
            self.effects.push(Effect::Discard { key, logs: false });
            return;
        }
        // A new connection to the keeper lists ends by key, so a successor's may come before its predecessor's.
        if exit.end == End::ExitCode {
            self.note_start(key);
        }
        let Some(attempt) = self.attempts.all.get_mut(&key) else {
            self.forget.push(key);
            return;
        };
        if !attempt.stage.has_process() {
            return;
        }
        let withdrawn =
            matches!(attempt.stage, AttemptState::Withdrawn { .. }) && exit.end == End::NotStarted;
        if withdrawn && attempt.kill.is_none_or(may_be_retried) {
            attempt.known_to_keeper = false;
            return self.report(key, Item::Returned(Returned {}));
        }
        if exit.end == End::OutOfMemory {
            let used = details::out_of_memory(exit.max_memory_kib, attempt.resources.memory_mib);
            exit.detail = details::join(&used, &exit.detail);
        }
        let kill = match attempt.kill {
            // The process ended by itself before the stop reached it.
            Some(cause) if yields_to_own_end(cause) && exit.end != End::Stopped => None,
            // Node 0 has succeeded, and this node only kept its sandbox open.
            Some(Cause::ExitCode) => {
                exit = Exit {
                    end: End::ExitCode,
                    exit_code: 0,
                    signal: 0,
                    ..exit
                };
                None
            }
            Some(Cause::WorkerLost) if attempt.is_node => {
                LOST_COMMAND.clone_into(&mut exit.detail);
                attempt.kill
            }
            // A previous agent ordered the stop.
            None if exit.end == End::Stopped && self.reclaim.is_some() => {
                Some(Cause::SpotReclaimed)
            }
            kill => kill,
        };
        let success = kill.is_none()
            && exit.end == End::ExitCode
            && exit.exit_code == 0
            && exit.lost_bytes == 0;
        self.attempts.tiny_job = (success && exit.run_ms <= TINY_MS).then_some(key.job);
        if success && attempt.has_outputs && attempt.kill != Some(Cause::Gang) {
            attempt.stage = AttemptState::StagingOut { exit };
            self.effects.push(Effect::StageOut { key });
        } else if !success
            && attempt.checkpoint.is_some()
            && ended_in_order(&exit)
            && self.disks.full().is_empty()
        {
            attempt.stage = AttemptState::Saving { exit, kill };
            self.effects.push(Effect::SaveCheckpoint { key });
            self.renew_bound(key);
        } else if success && attempt.has_outputs {
            // Another node has failed, so nothing will be published.
            self.report_exit(key, exit, Some(Cause::Gang));
        } else {
            self.report_exit(key, exit, kill);
        }
    }

    pub(crate) fn staged_out(&mut self, key: Key, result: Result<Manifest, AttemptError>) {
        let Some(attempt) = self.attempts.all.get_mut(&key) else {
            return;
        };
        let AttemptState::StagingOut { exit } = &mut attempt.stage else {
            return;
        };
        let exit = std::mem::take(exit);
        self.report_staging(key, exit, result);
    }

    pub(crate) fn reused(&mut self, key: Key, manifest: Manifest) {
        let stage = self.attempts.all.get(&key).map(|attempt| &attempt.stage);
        if matches!(
            stage,
            Some(AttemptState::Preparing { .. } | AttemptState::PreparingAhead { .. })
        ) {
            let ended = Ended {
                cause: Cause::ExitCode.into(),
                start_time_ms: self.wall_ms,
                end_time_ms: self.wall_ms,
                manifest: Some(manifest),
                ..Ended::default()
            };
            self.report(key, Item::Ended(ended));
        }
    }

    /// Reports the end of a process together with what became of its uploads.
    pub(super) fn report_staging(
        &mut self,
        key: Key,
        exit: Exit,
        result: Result<Manifest, AttemptError>,
    ) {
        let unproven = exit.unproven;
        let mut ended = end_of_process(exit, None);
        match result {
            Ok(manifest) => ended.manifest = Some(manifest),
            Err(failure) => {
                (ended.cause, ended.retryable) = (failure.cause.into(), failure.retryable);
                ended.detail = clip(failure.detail);
            }
        }
        self.keep_files_and_report(key, ended, unproven);
    }

    /// Reports the end of a process; `kill` is why it was told to stop.
    pub(super) fn report_exit(&mut self, key: Key, exit: Exit, kill: Option<Cause>) {
        let unproven = exit.unproven;
        let ended = end_of_process(exit, kill);
        let ended = if kill.is_none() {
            self.disks.blamed(ended)
        } else {
            ended
        };
        self.keep_files_and_report(key, ended, unproven);
    }

    /// Frees the slot at once, and reports the end as soon as its logs are proven.
    pub(super) fn report_end(&mut self, key: Key, ended: Ended, unproven: bool) {
        if !unproven {
            return self.report(key, Item::Ended(ended));
        }
        if !self.free_slot(key) {
            return;
        }
        let Ended {
            stdout_bytes,
            stderr_bytes,
            ..
        } = ended;
        self.effects.push(Effect::ProveLogs {
            key,
            stdout_bytes,
            stderr_bytes,
        });
        self.attempts.unproven.insert(key, ended);
    }

    pub(crate) fn logs_proven(&mut self, key: Key, log_proof: Bytes) {
        let Some(ended) = self.attempts.unproven.remove(&key) else {
            return;
        };
        // The session may have ended while the proof was computed.
        if self.attempts.contains(&key) {
            self.push_end(key, Ended { log_proof, ..ended });
        }
    }

    pub(crate) fn build_failed(&mut self, key: Key, failure: AttemptError, logs: Exit) {
        if self
            .attempts
            .all
            .get(&key)
            .is_some_and(|attempt| matches!(attempt.stage, AttemptState::Preparing { .. }))
        {
            let Exit {
                stderr_bytes,
                log_bundle,
                log_proof,
                ..
            } = logs;
            let ended = Ended {
                stderr_bytes,
                log_bundle,
                log_proof,
                ..end_without_exit(failure, self.wall_ms)
            };
            let ended = self.disks.blamed(ended);
            self.report(key, Item::Ended(ended));
        }
    }

    /// The keeper has lost the process, or never got it.
    pub(crate) fn process_lost(&mut self, key: Key) {
        let Some(attempt) = self.attempts.all.get_mut(&key) else {
            return;
        };
        attempt.known_to_keeper = false;
        let cause = attempt
            .kill
            .filter(|cause| !matches!(cause, Cause::ExitCode | Cause::Gang));
        let retryable = cause.is_none_or(may_be_retried);
        let cause = cause.unwrap_or(Cause::WorkerLost);
        self.end_with(
            key,
            AttemptError {
                cause,
                detail: "the worker's keeper died".to_owned(),
                retryable,
            },
        );
    }

    /// Ends an attempt that has no exit to tell of.
    pub(super) fn end_with(&mut self, key: Key, failure: AttemptError) {
        let start_time_ms = match self.attempts.all.get(&key).map(|attempt| &attempt.stage) {
            Some(AttemptState::Running { start_time_ms }) => *start_time_ms,
            _ => 0,
        };
        let ended = self.disks.blamed(Ended {
            start_time_ms,
            ..end_without_exit(failure, self.wall_ms)
        });
        self.report(key, Item::Ended(ended));
    }

    /// Frees the slot and puts the end, or the return, into the upstream.
    pub(crate) fn report(&mut self, key: Key, item: Item) {
        if self.free_slot(key) {
            self.upstream.push(
                ReportItem {
                    attempt: Some(key.into()),
                    item: Some(item),
                },
                self.now_ms,
            );
        }
    }

    /// Frees the attempt's slot and marks it as reported; returns false if the attempt is unknown.
    fn free_slot(&mut self, key: Key) -> bool {
        let Some(attempt) = self.attempts.all.get_mut(&key) else {
            return false;
        };
        let hold = attempt.stage.hold();
        let resources = attempt.resources;
        attempt.stage = AttemptState::Reported;
        self.release_capacity(key, hold, &resources);
        true
    }

    pub(super) fn push_end(&mut self, key: Key, ended: Ended) {
        self.upstream.push(
            ReportItem {
                attempt: Some(key.into()),
                item: Some(Item::Ended(ended)),
            },
            self.now_ms,
        );
    }

    /// Forgets an attempt whose end was acknowledged.
    pub(crate) fn let_go(&mut self, key: Key, logs: bool) {
        let Some(attempt) = self.attempts.all.remove(&key) else {
            return;
        };
        self.ended.insert(key);
        if attempt.known_to_keeper {
            self.forget.push(key);
        }
        if attempt.has_directory {
            self.effects.push(Effect::Discard { key, logs });
        }
    }

    /// Cancels a repeated stage-out: the grid accepted the attempt's end before this agent started.
    pub(crate) fn end_was_accepted(&mut self, key: Key) {
        let Some(attempt) = self.attempts.all.get(&key) else {
            return;
        };
        if matches!(attempt.stage, AttemptState::StagingOut { .. }) {
            let hold = attempt.stage.hold();
            let resources = attempt.resources;
            self.effects.push(Effect::BreakOff { key });
            self.release_capacity(key, hold, &resources);
            self.let_go(key, true);
        }
    }

    /// Drops an attempt that this worker no longer holds: kills it at once and reports nothing.
    pub(crate) fn abandon(&mut self, key: Key) {
        let Some(attempt) = self.attempts.all.remove(&key) else {
            return;
        };
        self.ended.insert(key);
        let hold = attempt.stage.hold();
        match attempt.stage {
            AttemptState::Waiting { .. } => {}
            AttemptState::Preparing { .. }
            | AttemptState::PreparingAhead { .. }
            | AttemptState::Ready { .. } => {
                self.effects.push(Effect::BreakOff { key });
                self.release_capacity(key, hold, &attempt.resources);
                self.effects.push(Effect::Discard { key, logs: false });
            }
            AttemptState::Ordered { .. }
            | AttemptState::Withdrawn { .. }
            | AttemptState::Spawning
            | AttemptState::Running { .. } => {
                // The slot stays occupied until the keeper reports the exit.
                self.effects.push(Effect::Stop {
                    key,
                    immediately: true,
                });
                self.dying.insert(
                    key,
                    DyingProcess {
                        hold,
                        resources: attempt.resources,
                    },
                );
            }
            AttemptState::StagingOut { .. }
            | AttemptState::Saving { .. }
            | AttemptState::KeepingFiles { .. } => {
                self.effects.push(Effect::BreakOff { key });
                self.release_capacity(key, hold, &attempt.resources);
                self.forget.push(key);
                self.effects.push(Effect::Discard { key, logs: false });
            }
            AttemptState::Reported => {
                if attempt.known_to_keeper {
                    self.forget.push(key);
                }
                if attempt.has_directory {
                    // The attempt's end may have been accepted, and then somebody may want to read its logs.
                    self.effects.push(Effect::Discard { key, logs: true });
                }
            }
        }
    }
}

/// The report of a process that ended, or could not be started; `kill` is why it was told to stop.
fn end_of_process(exit: Exit, kill: Option<Cause>) -> Ended {
    let (cause, retryable) = match (kill, exit.end) {
        (Some(cause), _) => (cause, may_be_retried(cause)),
        // The task succeeded but this machine lost some of its output; a retry may work.
        (None, End::ExitCode) if exit.exit_code == 0 && exit.lost_bytes > 0 => {
            (Cause::StageOut, true)
        }
        (None, End::ExitCode) => (Cause::ExitCode, true),
        (None, End::Signal) => (Cause::Signal, true),
        (None, End::TimeLimit) => (Cause::TimeLimit, true),
        (None, End::OutOfMemory) => (Cause::OutOfMemory, true),
        (None, End::CommandNotFound) => (Cause::CommandNotFound, false),
        (None, End::CommandNotExecutable) => (Cause::CommandNotExecutable, false),
        // This agent ordered no stop, so the worker is at fault.
        (None, End::Stopped | End::Expired | End::NotStarted) => (Cause::WorkerLost, true),
    };
    Ended {
        cause: cause.into(),
        exit_code: exit.exit_code,
        signal: exit.signal,
        detail: clip(exit.detail),
        retryable,
        start_time_ms: exit.start_time_ms,
        end_time_ms: exit.end_time_ms,
        run_ms: exit.run_ms,
        cpu_ms: exit.cpu_ms,
        max_memory_kib: exit.max_memory_kib,
        image_digest: exit.image_digest,
        stdout_bytes: exit.stdout_bytes,
        stderr_bytes: exit.stderr_bytes,
        log_bundle: exit.log_bundle,
        manifest: None,
        answer: exit.answer,
        log_proof: exit.log_proof,
        input_read: exit.input_read,
        agent_restarted: kill == Some(Cause::WorkerLost),
    }
}

pub(super) fn end_without_exit(failure: AttemptError, wall_ms: i64) -> Ended {
    Ended {
        cause: failure.cause.into(),
        detail: clip(failure.detail),
        retryable: failure.retryable,
        end_time_ms: wall_ms,
        ..Default::default()
    }
}

/// Cuts a detail to its bound.
pub(crate) fn clip(mut detail: String) -> String {
    detail.truncate(detail.floor_char_boundary(DETAIL_BYTES));
    detail
}
