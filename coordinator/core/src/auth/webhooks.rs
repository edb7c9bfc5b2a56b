//! The check of a webhook's grant when its job has ended, which may be long after the submit.

use bytes::Bytes;
use proto::{internal::Caller, v1::JobSpec};
use scheduler::State;

use super::{access, authorization};

/// A job's claim to its webhook. It can be checked even after the job has left the state.
#[derive(Debug)]
pub struct WebhookClaim {
    source: String,
    submitter: Caller,
    queue: String,
}

impl WebhookClaim {
    /// The claim of a stored spec.
    pub fn of(owner: &str, spec: &Bytes) -> Self {
        let JobSpec { queue, webhook, .. } = JobSpec::decode(spec.clone()).unwrap_or_default();
        Self {
            source: webhook,
            submitter: access::submitter(owner, spec),
            queue,
        }
    }

    /// The reference to the secret that holds the URL.
    pub fn source(&self) -> &str {
        &self.source
    }

    /// Whether neither the job's submitter nor the secret's grant has been revoked.
    pub fn is_granted(&self, state: &State) -> bool {
        let spec = JobSpec {
            queue: self.queue.clone(),
            webhook: self.source.clone(),
            ..JobSpec::default()
        };
        access::check_believed(state, &self.submitter).is_ok()
            && authorization::check_secrets(state, &self.submitter, &spec).is_ok()
    }
}
