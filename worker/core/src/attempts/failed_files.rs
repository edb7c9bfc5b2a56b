//! The files of a failed attempt are uploaded before its end is reported, so that a client finds them when it sees the end.
//!
//! A node reports at once and uploads afterwards: the other nodes must be stopped, and the first report decides their attempt.

use proto::v1::{Cause, Ended};

use super::{AttemptState, clip};
use crate::{Core, Effect, Key};

impl Core {
    /// Reports the end of a process, and has its files kept if it has failed.
    pub(super) fn keep_files_and_report(&mut self, key: Key, ended: Ended, unproven: bool) {
        if let Some(attempt) = self.attempts.all.get_mut(&key)
            && attempt.has_outputs
            && (attempt.kill.is_none_or(|cause| cause == Cause::TimeLimit) || attempt.is_node)
            && self.reclaim.is_none()
            && leaves_files(&ended)
        {
            self.effects.push(Effect::KeepFiles {
                key,
                cause: ended.cause(),
                exit_code: ended.exit_code,
            });
            if !attempt.is_node {
                attempt.stage = AttemptState::KeepingFiles {
                    ended: Box::new(ended),
                    unproven,
                };
                return;
            }
        }
        self.report_end(key, ended, unproven);
    }

    pub(crate) fn files_kept(&mut self, key: Key, note: &str) {
        let Some(attempt) = self.attempts.all.get_mut(&key) else {
            return;
        };
        let AttemptState::KeepingFiles { ended, unproven } = &mut attempt.stage else {
            return;
        };
        let mut ended = std::mem::take(&mut **ended);
        let unproven = *unproven;
        ended.detail = clip(crate::details::join(&ended.detail, note));
        self.report_end(key, ended, unproven);
    }

    pub(super) fn break_off_keeping(&mut self, key: Key) {
        self.effects.push(Effect::BreakOff { key });
        self.files_kept(key, "");
    }
}

fn leaves_files(ended: &Ended) -> bool {
    match ended.cause() {
        Cause::ExitCode => ended.exit_code != 0,
        // After a retryable failure S3 is probably away, and the task runs again anyway.
        Cause::StageOut => !ended.retryable,
        cause => matches!(
            cause,
            Cause::Signal | Cause::OutOfMemory | Cause::TimeLimit | Cause::Gang
        ),
    }
}
