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

/// Token buckets of recent submitters, by queue and owner. Only the leader uses them; they are not replicated.
#[derive(Debug, Default)]
pub(crate) struct SubmitRateLimiter(BTreeMap<(String, String), TokenBucket>);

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
        queues.into_iter().try_for_each(|queue| {
            let most = context.state().max_submits(queue, owner);
            if most == 0 || self.try_take(queue, owner, u64::from(most), context.now_ms()) {
                return Ok(());
            }
            let message =
                format!("`{owner}` submits to queue `{queue}` more than {most} times a second");
            let hint = "submit many jobs in one call, or the tasks of an array";
            Err(refusal::refusal(
                Code::ResourceExhausted,
                ErrorReason::TooOften,
                message,
                hint,
            ))
        })
    }

    fn try_take(&mut self, queue: &str, owner: &str, most: u64, now_ms: u64) -> bool {
        if self.0.len() >= PRUNE_THRESHOLD {
            self.0
                .retain(|_, pace| now_ms.saturating_sub(pace.at_ms) < 1_000);
        }
        let pace = self.0.entry((queue.to_owned(), owner.to_owned()));
        let pace = pace.or_insert(TokenBucket {
            left: most * SUBMIT_COST,
            at_ms: now_ms,
        });
        // A rate of `most` submits a second is `most` thousandths a millisecond.
        let grown = now_ms.saturating_sub(pace.at_ms).saturating_mul(most);
        pace.left = pace.left.saturating_add(grown).min(most * SUBMIT_COST);
        pace.at_ms = now_ms;
        let try_take = pace.left >= SUBMIT_COST;
        pace.left -= if try_take { SUBMIT_COST } else { 0 };
        try_take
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
        assert!(rate_limiter.0.len() == 1);
    }
}
