//! The next moment at which time alone changes a pool's decision, so that a simulation can skip the time before it.

use crate::core::context::Context;

/// Estimates of work are followed this far ahead: about 50 days.
const HORIZON_MS: u64 = 1 << 32;
const PRECISION_MS: u64 = 1_000;

/// The earliest of the deadlines that an evaluation has met, in local time.
#[derive(Debug, Default)]
pub(super) struct Wake(Option<u64>);

impl Wake {
    pub fn clear(&mut self) {
        self.0 = None;
    }

    pub fn ms(&self) -> Option<u64> {
        self.0
    }

    pub fn is_after(&self, now_ms: u64) -> bool {
        self.0.is_none_or(|wake_ms| wake_ms > now_ms)
    }

    /// Adds a deadline.
    pub fn at(&mut self, local_ms: u64) {
        self.0 = Some(self.0.unwrap_or(u64::MAX).min(local_ms));
    }

    /// Adds the moment at which a group's queued work exceeds `limit_ms`. The estimate for a job's tasks grows while the
    /// first of them runs, and never shrinks without an entry.
    pub fn when_work_exceeds(
        &mut self,
        context: &Context,
        (pool, group): (&str, &str),
        limit_ms: u64,
    ) {
        let exceeds = |after_ms| {
            context
                .state()
                .work_for_a_machine(pool, group, context.log_ms() + after_ms)
                .1
                > limit_ms
        };
        let mut low_ms = 0;
        let mut high_ms = self.0.map_or(HORIZON_MS, |ms| {
            ms.saturating_sub(context.now_ms()).min(HORIZON_MS)
        });
        if exceeds(high_ms) {
            while high_ms - low_ms > PRECISION_MS {
                let middle_ms = low_ms.midpoint(high_ms);
                *(if exceeds(middle_ms) {
                    &mut high_ms
                } else {
                    &mut low_ms
                }) = middle_ms;
            }
        }
        self.at(context.now_ms() + high_ms);
    }
}
