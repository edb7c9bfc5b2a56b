//! The files of a failed attempt are uploaded before its end is reported, so that a client finds them when it sees the end.
//!
//! A node reports at once and uploads afterwards: the other nodes must be stopped, and the first report decides their attempt.

use proto::v1::{Cause, Ended};

use super::{Attempt, AttemptState, clip};
use crate::{Core, Effect, Key, details};

impl Attempt {
    /// Whether the attempt's files are wanted if it fails. After a stop that lets the task run again they are not,
    /// except on a node.
    fn wants_failed_files(&self) -> bool {
        if !self.has_outputs {
            return false;
        }
        self.is_node || self.kill.is_none_or(spares_files)
    }
}

impl Core {
    /// Reports the end of a process, and has its files kept if it has failed. A reclaim leaves no time to keep them.
    pub(super) fn keep_files_and_report(&mut self, key: Key, ended: Ended, unproven: bool) {
        let Some(attempt) = self.attempts.all.get_mut(&key) else {
            return;
        };

        let keeps_files =
            attempt.wants_failed_files() && self.reclaim.is_none() && leaves_files(&ended);
        if !keeps_files {
            return self.report_end(key, ended, unproven);
        }

        self.effects.push(Effect::KeepFiles {
            key,
            cause: ended.cause(),
            exit_code: ended.exit_code,
        });

        // A node doesn't wait for the upload, because its report stops the other nodes.
        if attempt.is_node {
            return self.report_end(key, ended, unproven);
        }

        attempt.stage = AttemptState::KeepingFiles {
            ended: Box::new(ended),
            unproven,
        };
    }

    /// Reports the end that has waited for the upload of its files, and adds `note` to its detail.
    pub(crate) fn files_kept(&mut self, key: Key, note: &str) {
        let Some(attempt) = self.attempts.all.get_mut(&key) else {
            return;
        };
        let AttemptState::KeepingFiles { ended, unproven } = &mut attempt.stage else {
            return;
        };
        let mut ended = std::mem::take(ended.as_mut());
        let unproven = *unproven;

        ended.detail = clip(details::join(&ended.detail, note));
        self.report_end(key, ended, unproven);
    }

    pub(super) fn break_off_keeping(&mut self, key: Key) {
        self.effects.push(Effect::BreakOff { key });
        self.files_kept(key, "");
    }
}

/// Whether the files of an attempt that is stopped for this cause are kept: they may be all that is left of its work.
pub(super) fn spares_files(kill: Cause) -> bool {
    matches!(kill, Cause::TimeLimit | Cause::Cancelled)
}

/// Whether an end is a failure after which the task's files are worth keeping.
fn leaves_files(ended: &Ended) -> bool {
    match ended.cause() {
        Cause::ExitCode => ended.exit_code != 0,
        // After a retryable failure S3 is probably away, and the task runs again anyway.
        Cause::StageOut => !ended.retryable,
        Cause::Signal
        | Cause::OutOfMemory
        | Cause::TimeLimit
        | Cause::Stalled
        | Cause::Cancelled
        | Cause::Gang => true,
        _ => false,
    }
}
