//! Rate limits on the submits of owners, as quotas set them.

use std::collections::{BTreeMap, BTreeSet};

use proto::{ErrorReason, internal::Refusal};

use crate::{
    core::context::Context,
    refusal::{self, Code},
};

/// The cost of one submit: token buckets count in thousandths of a submit.
const SUBMIT_COST: u64 = 1_000;
/// From this number of buckets on, those unused for a second are dropped.
const PRUNE_THRESHOLD: usize = 1_000;
/// A bucket that is unused for this long is full again, like a new one.
const REFILL_MS: u64 = 1_000;

/// Token buckets of recent submitters, by queue and owner. Only the leader uses them; they are not replicated.
#[derive(Debug, Default)]
pub(crate) struct SubmitRateLimiter {
    buckets: BTreeMap<Submitter, TokenBucket>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Submitter {
    queue: String,
    owner: String,
}

#[derive(Debug)]
struct TokenBucket {
    left: u64,
    /// Local time of the last refill.
    at_ms: u64,
}

impl SubmitRateLimiter {
    /// Counts a submit of an owner into these queues, or refuses it.
    pub(crate) fn take(
        &mut self,
        context: &Context,
        owner: &str,
        queues: BTreeSet<&str>,
    ) -> Result<(), Refusal> {
        for queue in queues {
            let per_second = context.state().max_submits(queue, owner);
            let is_limited = per_second > 0;

            if is_limited && !self.try_take(queue, owner, per_second.into(), context.now_ms()) {
                let message = format!(
                    "`{owner}` submits to queue `{queue}` more than {per_second} times a second"
                );
                let hint = "submit many jobs in one call, or the tasks of an array";
                return Err(refusal::refusal(
                    Code::ResourceExhausted,
                    ErrorReason::TooOften,
                    message,
                    hint,
                ));
            }
        }
        Ok(())
    }

    /// Takes one submit out of an owner's bucket, which holds the submits of one second. Returns false if less is left.
    fn try_take(&mut self, queue: &str, owner: &str, per_second: u64, now_ms: u64) -> bool {
        if self.buckets.len() >= PRUNE_THRESHOLD {
            self.buckets
                .retain(|_, bucket| now_ms.saturating_sub(bucket.at_ms) < REFILL_MS);
        }

        let full = per_second * SUBMIT_COST;
        let submitter = Submitter {
            queue: queue.to_owned(),
            owner: owner.to_owned(),
        };
        let bucket = self.buckets.entry(submitter).or_insert(TokenBucket {
            left: full,
            at_ms: now_ms,
        });

        // A rate of N submits a second is N thousandths a millisecond.
        let refill = now_ms
            .saturating_sub(bucket.at_ms)
            .saturating_mul(per_second);
        bucket.left = bucket.left.saturating_add(refill).min(full);
        bucket.at_ms = now_ms;

        if bucket.left < SUBMIT_COST {
            return false;
        }
        bucket.left -= SUBMIT_COST;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn so_many_at_once_and_then_at_that_pace() {
        let mut rate_limiter = SubmitRateLimiter::default();
        let mut taken = |owner: &str, now_ms: u64| {
            (0..10)
                .filter(|_| rate_limiter.try_take("q", owner, 4, now_ms))
                .count()
        };
        assert_eq!((taken("ann", 0), taken("bob", 0)), (4, 4));
        assert_eq!(
            (taken("ann", 249), taken("ann", 250), taken("ann", 1_250)),
            (0, 1, 4)
        );
        assert_eq!(taken("ann", 100_000), 4);
    }

    #[test]
    fn who_has_not_submitted_for_a_second_is_forgotten() {
        let mut rate_limiter = SubmitRateLimiter::default();
        (0..PRUNE_THRESHOLD)
            .for_each(|one| assert!(rate_limiter.try_take("q", &one.to_string(), 1, 0)));
        assert!(rate_limiter.try_take("q", "ann", 1, 1_000));
        assert!(rate_limiter.buckets.len() == 1);
    }
}
