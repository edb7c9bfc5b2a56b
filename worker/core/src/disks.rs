//! A full disk: nothing is started while it lasts, the grid hears of it, and what fails meanwhile is the machine's fault.

use proto::v1::{Cause, Ended};

use crate::{Core, attempts::clip, timing::FULL_DISK_RETURN_MS};

/// The prefix of an exit's detail when the keeper has killed the task for what it wrote.
pub const OVER_LIMIT: &str = "killed: ";
/// The prefix of the detail when a task has failed by itself on a disk that it had filled.
pub const FILLED_DISK: &str = "out of space: ";

/// The reserve of a disk is its size divided by this, up to [`MAX_RESERVE_BYTES`].
const RESERVE_DIVISOR: u64 = 20;
const MAX_RESERVE_BYTES: u64 = 1 << 30;

/// The bytes that are to stay free on a disk of this size: a twentieth, 1 GiB at most. Below that the keeper kills a task.
pub fn disk_reserve(disk_bytes: u64) -> u64 {
    (disk_bytes / RESERVE_DIVISOR).min(MAX_RESERVE_BYTES)
}

/// The driver's latest report on the disks. A restarted agent measures again.
#[derive(Debug, Default)]
pub(crate) struct Disks {
    /// The full disk and its free space; empty: none.
    full: String,
    /// The earliest time at which waiting attempts are returned again.
    return_ms: u64,
    /// Whether a slot's files may take so much of the disk that there is no space to work ahead.
    pub(crate) is_tight: bool,
}

impl Disks {
    pub(crate) fn full(&self) -> &str {
        &self.full
    }

    /// Whether the driver has reported a full disk, which pauses all starts.
    pub(crate) fn is_full(&self) -> bool {
        !self.full.is_empty()
    }

    /// Whether the report only pauses grants while a keeper of the first build finishes its tasks: no disk is full.
    fn is_pause_for_old_keeper(&self) -> bool {
        self.full == proto::legacy::OLD_KEEPER
    }

    /// Blames a failure on the worker while a disk is full: a task that can't write may fail in any way.
    pub(crate) fn blamed(&self, ended: Ended) -> Ended {
        if !self.is_full() || self.is_pause_for_old_keeper() {
            return ended;
        }

        // A task that has filled the disk itself gets no free attempt to fill the next one.
        let is_culprit =
            ended.detail.starts_with(OVER_LIMIT) || ended.detail.starts_with(FILLED_DISK);
        if is_culprit {
            return ended;
        }

        blame_worker(
            ended,
            &format!("its worker's disk was full ({})", self.full),
        )
    }
}

/// The start of the detail of a failed task whose sandbox was built without a path that hung.
pub const LACKED_PATH: &str = "its sandbox lacked";

/// Turns a failure that a `fault` of the machine may explain into a lost attempt, which uses none of the job's retries.
pub(crate) fn blame_worker(ended: Ended, fault: &str) -> Ended {
    let failure = match ended.cause() {
        Cause::ExitCode if ended.exit_code != 0 => format!("exit code {}", ended.exit_code),
        Cause::Signal => format!("signal {}", ended.signal),
        Cause::StageIn if ended.retryable => ended.detail.clone(),
        _ => return ended,
    };

    Ended {
        cause: Cause::WorkerLost.into(),
        exit_code: 0,
        signal: 0,
        detail: clip(format!("{fault}, it ended with {failure}")),
        retryable: true,
        ..ended
    }
}

impl Core {
    /// News of the machine's disks; a repeat changes nothing.
    pub(crate) fn disks_changed(&mut self, full: String) {
        if self.disks.full != full {
            self.disks.full = full;
            // The grid learns of a full disk from renewals.
            self.renew_now();
        }
    }

    /// Returns unstarted attempts, rate-limited: a coordinator that ignores full disks grants them again.
    pub(crate) fn return_from_full_disk(&mut self) {
        if !self.disks.is_full() || self.now_ms < self.disks.return_ms {
            return;
        }

        for key in self.attempts.take_unstarted() {
            self.disks.return_ms = self.now_ms + FULL_DISK_RETURN_MS;
            self.give_back(key);
        }
    }

    /// The time when [`Self::return_from_full_disk`] is due, if it has attempts to return.
    pub(crate) fn disks_timer_ms(&self) -> Option<u64> {
        let has_attempts_to_return = self.disks.is_full() && self.attempts.backlog() > 0;
        has_attempts_to_return.then_some(self.disks.return_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_excuses_every_task_but_the_one_that_filled_it() {
        let disks = Disks {
            full: "/".to_owned(),
            ..Disks::default()
        };
        let killed = |detail: String| Ended {
            cause: Cause::Signal.into(),
            signal: 9,
            detail,
            ..Ended::default()
        };
        assert_eq!(
            disks.blamed(killed(String::new())).cause(),
            Cause::WorkerLost
        );
        assert_eq!(
            disks.blamed(killed(format!("{OVER_LIMIT}its log"))).cause(),
            Cause::Signal
        );
        let failed = Ended {
            cause: Cause::ExitCode.into(),
            exit_code: 1,
            ..killed(FILLED_DISK.to_owned())
        };
        assert_eq!(disks.blamed(failed).cause(), Cause::ExitCode);
    }
}
