//! Time limits of attempts, which may change while they run. The keeper enforces them, so a restarted agent need not
//! ask the grid for them.

use std::ops::RangeInclusive;

use proto::v1::TimeLimit;

use crate::{Core, Effect, Key};

/// An attempt's time limit, counted from its start.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Limit {
    /// The time limit; 0: none.
    pub(super) milliseconds: u64,
    /// Whether the limit changed since the grant; if so, it is sent again when the keeper reconnects.
    changed: bool,
}

impl Limit {
    pub(super) fn granted(milliseconds: u64) -> Self {
        Self {
            milliseconds,
            changed: false,
        }
    }
}

impl Core {
    /// Sets the limit for all attempts of the job from now on: those that run, those that wait, and those to come.
    pub(super) fn set_time_limit(&mut self, limit: TimeLimit) {
        let TimeLimit {
            job_id,
            time_limit_ms,
        } = limit;
        self.specs.set_time_limit(job_id, time_limit_ms);

        for (key, attempt) in self.attempts.all.range_mut(keys_of_job(job_id)) {
            attempt.limit = Limit {
                milliseconds: time_limit_ms,
                changed: true,
            };
            if attempt.stage.has_process() {
                self.effects.push(Effect::SetTimeLimit {
                    key: *key,
                    time_limit_ms,
                });
            }
        }
    }

    /// Resends a changed time limit, which may have been lost with the previous connection to the keeper.
    pub(crate) fn repeat_time_limit(&mut self, key: Key) {
        if let Some(attempt) = self.attempts.all.get(&key)
            && attempt.limit.changed
        {
            self.effects.push(Effect::SetTimeLimit {
                key,
                time_limit_ms: attempt.limit.milliseconds,
            });
        }
    }
}

/// The range that contains the keys of all attempts of a job.
pub(super) fn keys_of_job(job: u64) -> RangeInclusive<Key> {
    let first = Key {
        job,
        ordinal: 0,
        attempt: 0,
    };
    let last = Key {
        job,
        ordinal: u32::MAX,
        attempt: u32::MAX,
    };
    first..=last
}
