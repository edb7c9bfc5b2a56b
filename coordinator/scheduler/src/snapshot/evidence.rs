//! The stored form of the evidence against a worker.

use proto::internal::state_sessions;

use crate::resources::session::{Evidence, Suspicion};

impl Evidence {
    /// `None` if there is no evidence, so that a state under older rules is encoded as older releases encode it.
    pub(super) fn encode(&self, review_ms: Option<u64>) -> Option<state_sessions::Evidence> {
        let is_stored = *self != Self::default() || review_ms.is_some();

        is_stored.then(|| state_sessions::Evidence {
            failed_owners: self.failed_owners.iter().map(ToString::to_string).collect(),
            staged_elsewhere: self.staged_elsewhere,
            suspicion: self
                .suspicion
                .as_ref()
                .map(|suspicion| state_sessions::Suspicion {
                    owner: suspicion.owner.to_string(),
                    reason: suspicion.reason.to_string(),
                    confirmations: suspicion.confirmations,
                }),
            quarantines: self.quarantines,
            until_ms: self.until_ms,
            review_ms: review_ms.unwrap_or(0),
        })
    }

    pub(super) fn decode(stored: &state_sessions::Evidence) -> Self {
        Self {
            failed_owners: stored
                .failed_owners
                .iter()
                .map(|owner| owner.as_str().into())
                .collect(),
            staged_elsewhere: stored.staged_elsewhere,
            suspicion: stored.suspicion.as_ref().map(|suspicion| Suspicion {
                owner: suspicion.owner.as_str().into(),
                reason: suspicion.reason.as_str().into(),
                confirmations: suspicion.confirmations,
            }),
            quarantines: stored.quarantines,
            until_ms: stored.until_ms,
        }
    }
}
