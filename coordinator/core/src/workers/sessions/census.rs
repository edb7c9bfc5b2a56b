//! The leader's counts of workers for the metrics: by state, and with a token that is running out.

use std::collections::BTreeMap;

use proto::{Timestamp, workers::TOKEN_WARNING_S};
use scheduler::WorkerCounts;

use crate::core::context::Context;

/// The least time between two counts, which look at every worker.
const INTERVAL_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(crate) struct Census {
    by_state: WorkerCounts,
    with_expiring_token: u64,
    due_ms: u64,
}

impl Census {
    pub(crate) fn by_state(&self) -> WorkerCounts {
        self.by_state
    }

    /// The number of connected workers whose token is spent or expires soon.
    pub(crate) fn with_expiring_token(&self) -> u64 {
        self.with_expiring_token
    }

    /// Counts again, if that is due. `tokens` has the token's id for each worker that has joined with one.
    pub(super) fn update<'a>(&mut self, context: &Context, tokens: impl Iterator<Item = &'a str>) {
        if context.now_ms() < self.due_ms {
            return;
        }
        self.due_ms = context.now_ms() + INTERVAL_MS;
        self.by_state = context.state().count_workers(context.log_ms());

        let mut workers_by_token = BTreeMap::<&str, u64>::new();
        for id in tokens {
            *workers_by_token.entry(id).or_default() += 1;
        }

        let soon_s = context.wall_ms() / 1_000 + TOKEN_WARNING_S;
        workers_by_token.retain(|id, _| match JoinToken::of(context, id) {
            JoinToken::UsableUntil(expiry) => expiry.seconds < soon_s,
            JoinToken::Spent => true,
        });
        self.with_expiring_token = workers_by_token.values().sum();
    }
}

/// A worker's token. The worker needs it again if its certificate expires while it is off.
#[derive(Debug, Clone, Copy)]
pub(crate) enum JoinToken {
    UsableUntil(Timestamp),
    /// It has expired or is used up.
    Spent,
}

impl JoinToken {
    pub(super) fn of(context: &Context, id: &str) -> Self {
        let token = context.state().token(id);
        let usable = token.filter(|token| token.uses_left != Some(0));

        match usable.and_then(|token| token.expire_time) {
            Some(expiry) if context.wall_ms() / 1_000 < expiry.seconds => Self::UsableUntil(expiry),
            _ => Self::Spent,
        }
    }
}
