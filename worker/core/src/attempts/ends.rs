//! The ends of attempts, and their reports.

use bytes::Bytes;
use proto::v1::{AttemptProfile, Cause, Ended, Manifest, Returned, report_item::Item};

use super::{
    Attempt, AttemptState, DyingProcess,
    checkpoints::ended_in_order,
    nodes::LOST_COMMAND,
    stops::{may_be_retried, yields_to_own_end},
};
use crate::{
    AttemptError, Core, Effect, End, Exit, Key, details,
    reclaim::Reclaim,
    timing::{self, DETAIL_BYTES},
};

/// No advice reads the load of a shorter attempt, so its runnable threads would only take space in the state.
const MIN_LOAD_MS: u64 = 1_000;

/// Whether the logs of an attempt that is over are still uploaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogRetention {
    Keep,
    /// The attempt was no longer this session's.
    Drop,
}

impl Attempt {
    /// Whether the keeper has withdrawn the order in time, and no stop forbids the task to run elsewhere.
    fn can_be_returned(&self, exit: &Exit) -> bool {
        let is_withdrawn = matches!(self.stage, AttemptState::Withdrawn { .. });
        is_withdrawn && exit.end == End::NotStarted && self.kill.is_none_or(may_be_retried)
    }

    /// The stop that is reported as the cause of this exit; `None` if the process's own end is reported.
    fn decisive_kill(&self, exit: &Exit, reclaim: Option<&Reclaim>) -> Option<Cause> {
        let was_stopped = exit.end == End::Stopped;

        match self.kill {
            // Node 0 has succeeded, so the stop is no failure of this node.
            Some(Cause::ExitCode) => None,
            // The process ended by itself before the stop reached it.
            Some(cause) if yields_to_own_end(cause) && !was_stopped => None,
            Some(cause) => Some(cause),
            // A previous agent ordered the stop.
            None if was_stopped && reclaim.is_some() => Some(Cause::SpotReclaimed),
            None => None,
        }
    }

    /// Completes an exit with what the keeper doesn't know: the memory limit, and the reason of a node's stop.
    fn amend_exit(&self, exit: &mut Exit) {
        if exit.end == End::OutOfMemory {
            let usage = details::out_of_memory(exit.max_memory_kib, self.resources.memory_mib);
            exit.detail = details::join(&usage, &exit.detail);
        }

        // Node 0 has succeeded, and this node only kept its sandbox open.
        if self.kill == Some(Cause::ExitCode) && exit.end == End::Stopped {
            exit.end = End::ExitCode;
            exit.exit_code = 0;
            exit.signal = 0;
        }

        if self.kill == Some(Cause::WorkerLost) && self.is_node {
            LOST_COMMAND.clone_into(&mut exit.detail);
        }
    }
}

impl Core {
    /// Handles the keeper's message that a process has ended, or was never started.
    pub(crate) fn exited(&mut self, key: Key, exit: Exit) {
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

        self.attempt_exited(key, exit);
    }

    /// Takes an attempt from its exit to the next stage: the upload of its outputs, its last save, or its report.
    fn attempt_exited(&mut self, key: Key, mut exit: Exit) {
        let Some(attempt) = self.attempts.all.get_mut(&key) else {
            self.forget.push(key);
            return;
        };
        if !attempt.stage.has_process() {
            return;
        }
        if attempt.can_be_returned(&exit) {
            attempt.known_to_keeper = false;
            return self.report(key, Item::Returned(Returned::default()));
        }

        attempt.explain_stall(&mut exit);
        let kill = attempt.decisive_kill(&exit, self.reclaim.as_ref());
        attempt.amend_exit(&mut exit);

        let has_succeeded = kill.is_none() && is_success(&exit);
        let is_tiny = has_succeeded && timing::is_tiny(exit.run_ms, exit.cpu_ms);
        self.attempts.tiny_job = is_tiny.then_some(key.job);

        if has_succeeded && attempt.has_outputs {
            // Another node has failed, so nothing will be published.
            if attempt.kill == Some(Cause::Gang) {
                return self.report_exit(key, exit, Some(Cause::Gang));
            }

            attempt.stage = AttemptState::StagingOut { exit };
            self.uploads.begin(key);
            self.effects.push(Effect::StageOut { key });
            return;
        }

        let needs_checkpoint = !has_succeeded && attempt.checkpoint.is_some();
        if needs_checkpoint && ended_in_order(&exit) && !self.disks.is_full() {
            attempt.stage = AttemptState::Saving { exit, kill };
            self.effects.push(Effect::SaveCheckpoint { key });
            self.renew_bound(key);
            return;
        }

        self.report_exit(key, exit, kill);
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

    /// Reports an attempt that is being prepared as a success without a process: it reuses an earlier task's outputs.
    pub(crate) fn reused(&mut self, key: Key, manifest: Manifest) {
        let is_preparing = matches!(
            self.attempts.stage(&key),
            Some(AttemptState::Preparing { .. } | AttemptState::PreparingAhead { .. })
        );
        if !is_preparing {
            return;
        }

        let ended = Ended {
            cause: Cause::ExitCode.into(),
            start_time_ms: self.wall_ms,
            end_time_ms: self.wall_ms,
            manifest: Some(manifest),
            ..Ended::default()
        };
        self.report(key, Item::Ended(ended));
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
                ended.cause = failure.cause.into();
                ended.retryable = failure.retryable || self.has_fault(&key);
                ended.detail = clip(failure.detail);
            }
        }

        self.keep_files_and_report(key, ended, unproven);
    }

    /// Reports the end of a process; `kill` is why it was told to stop.
    pub(super) fn report_exit(&mut self, key: Key, exit: Exit, kill: Option<Cause>) {
        let unproven = exit.unproven;
        let mut ended = end_of_process(exit, kill);

        if kill == Some(Cause::WorkerLost)
            && let Some(attempt) = self.attempts.all.get(&key)
        {
            attempt.explain_stop(&mut ended);
        }

        // The machine can only be to blame if the process ended by itself.
        if kill.is_none() {
            if ended.detail.starts_with(crate::LACKED_PATH) {
                let fault = ended.detail.clone();
                ended = crate::disks::blame_worker(ended, &fault);
            }
            ended = self.disks.blamed(ended);
            if let Some(attempt) = self.attempts.all.get(&key) {
                ended = self.gpus.blamed(ended, &attempt.resources);
                ended = attempt.blamed(ended);
            }
        }

        self.keep_files_and_report(key, ended, unproven);
    }

    /// Frees the slot at once, and reports the end as soon as its logs are proven.
    pub(super) fn report_end(&mut self, key: Key, ended: Ended, unproven: bool) {
        if !unproven {
            return self.report(key, Item::Ended(ended));
        }

        let is_known = self.free_slot(key);
        if !is_known {
            return;
        }

        self.effects.push(Effect::ProveLogs {
            key,
            stdout_bytes: ended.stdout_bytes,
            stderr_bytes: ended.stderr_bytes,
        });
        self.attempts.unproven.insert(key, ended);
    }

    /// Reports an end that has waited for the proof of its logs.
    pub(crate) fn logs_proven(&mut self, key: Key, log_proof: Bytes) {
        let Some(mut ended) = self.attempts.unproven.remove(&key) else {
            return;
        };
        // The session may have ended while the proof was computed.
        if !self.attempts.contains(&key) {
            return;
        }

        ended.log_proof = log_proof;
        self.queue_report(key, Item::Ended(ended));
    }

    /// Ends an attempt whose environment could not be built. The build's output is its log.
    pub(crate) fn build_failed(&mut self, key: Key, failure: AttemptError, logs: Exit) {
        let Some(AttemptState::Preparing { .. }) = self.attempts.stage(&key) else {
            return;
        };

        let ended = Ended {
            stderr_bytes: logs.stderr_bytes,
            log_bundle: logs.log_bundle,
            log_proof: logs.log_proof,
            ..end_without_exit(failure, self.wall_ms)
        };
        let ended = self.disks.blamed(ended);
        self.report(key, Item::Ended(ended));
    }

    /// Ends an attempt whose process the keeper has lost, or never got.
    pub(crate) fn process_lost(&mut self, key: Key) {
        let Some(attempt) = self.attempts.all.get_mut(&key) else {
            return;
        };
        attempt.known_to_keeper = false;

        // An earlier stop remains the cause, unless it only followed from the end of another node.
        let cause = match attempt.kill {
            None | Some(Cause::ExitCode | Cause::Gang) => Cause::WorkerLost,
            Some(cause) => cause,
        };
        let failure = AttemptError {
            cause,
            detail: "the worker's keeper died".to_owned(),
            retryable: may_be_retried(cause),
        };
        self.end_with(key, failure);
    }

    /// Ends an attempt with a failure, when there is no exit of a process to report.
    pub(super) fn end_with(&mut self, key: Key, failure: AttemptError) {
        let ended = Ended {
            start_time_ms: self.attempts.start_time_ms(&key).unwrap_or(0),
            ..end_without_exit(failure, self.wall_ms)
        };
        let ended = self.disks.blamed(ended);
        self.report(key, Item::Ended(ended));
    }

    /// Frees the slot and puts the end, or the return, into the upstream.
    pub(crate) fn report(&mut self, key: Key, item: Item) {
        let is_known = self.free_slot(key);
        if is_known {
            self.queue_report(key, item);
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
        self.drop_hint(key);
        self.release_capacity(key, hold, &resources);
        true
    }

    /// Forgets an attempt whose end was acknowledged, and has its entry in the keeper and its directory removed.
    pub(crate) fn let_go(&mut self, key: Key, retention: LogRetention) {
        let Some(attempt) = self.attempts.all.remove(&key) else {
            return;
        };
        self.ended.insert(key);

        if attempt.known_to_keeper {
            self.forget.push(key);
        }
        if attempt.has_directory {
            let logs = retention == LogRetention::Keep;
            self.effects.push(Effect::Discard { key, logs });
        }
    }

    /// Cancels a repeated stage-out: the grid accepted the attempt's end before this agent started.
    pub(crate) fn end_was_accepted(&mut self, key: Key) {
        let Some(attempt) = self.attempts.all.get(&key) else {
            return;
        };
        if !matches!(attempt.stage, AttemptState::StagingOut { .. }) {
            return;
        }
        let hold = attempt.stage.hold();
        let resources = attempt.resources;

        self.effects.push(Effect::BreakOff { key });
        self.release_capacity(key, hold, &resources);
        self.let_go(key, LogRetention::Keep);
    }

    /// Drops an attempt that this worker no longer holds: kills it at once and reports nothing.
    pub(crate) fn abandon(&mut self, key: Key) {
        let Some(attempt) = self.attempts.all.remove(&key) else {
            return;
        };
        self.ended.insert(key);
        self.drop_hint(key);

        let hold = attempt.stage.hold();
        let resources = attempt.resources;
        match attempt.stage {
            AttemptState::Waiting { .. } => {
                if attempt.has_directory {
                    self.effects.push(Effect::Discard { key, logs: false });
                }
            }
            AttemptState::Preparing { .. }
            | AttemptState::PreparingAhead { .. }
            | AttemptState::Ready { .. } => {
                self.effects.push(Effect::BreakOff { key });
                self.release_capacity(key, hold, &resources);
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
                self.dying.insert(key, DyingProcess { hold, resources });
            }
            AttemptState::StagingOut { .. }
            | AttemptState::Saving { .. }
            | AttemptState::KeepingFiles { .. } => {
                self.effects.push(Effect::BreakOff { key });
                self.release_capacity(key, hold, &resources);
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

/// Whether a process has exited with code 0, and all of its output was stored.
fn is_success(exit: &Exit) -> bool {
    exit.end == End::ExitCode && exit.exit_code == 0 && exit.lost_bytes == 0
}

/// The report of a process that ended, or could not be started; `kill` is why it was told to stop.
fn end_of_process(exit: Exit, kill: Option<Cause>) -> Ended {
    let cause = kill.unwrap_or_else(|| own_cause(&exit));
    let retryable = match kill {
        Some(cause) => may_be_retried(cause),
        None => !matches!(exit.end, End::CommandNotFound | End::CommandNotExecutable),
    };

    // The agent adds the phases, which it times.
    let has_load = exit.run_ms >= MIN_LOAD_MS;
    let profile = AttemptProfile {
        disk_wait_percent: exit.disk_wait_percent,
        runnable_milli: if has_load { exit.runnable_milli } else { 0 },
        mapped_files_mib: exit.mapped_files_mib,
        ..AttemptProfile::default()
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
        gpu_usage: exit.gpu_usage,
        profile: (profile != AttemptProfile::default()).then_some(profile),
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

/// The cause of an exit that no stop accounts for.
fn own_cause(exit: &Exit) -> Cause {
    match exit.end {
        // The task succeeded but this machine lost some of its output; a retry may work.
        End::ExitCode if exit.exit_code == 0 && exit.lost_bytes > 0 => Cause::StageOut,
        End::ExitCode => Cause::ExitCode,
        End::Signal => Cause::Signal,
        End::TimeLimit => Cause::TimeLimit,
        End::Stalled => Cause::Stalled,
        End::OutOfMemory => Cause::OutOfMemory,
        End::CommandNotFound => Cause::CommandNotFound,
        End::CommandNotExecutable => Cause::CommandNotExecutable,
        // This agent ordered no stop, so the worker is at fault.
        End::Stopped | End::Expired | End::NotStarted => Cause::WorkerLost,
    }
}

/// The report of an attempt that has failed without an exit of a process.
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
