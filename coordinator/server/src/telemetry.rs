//! Health checks, metrics, events, accounting, webhooks and the audit log.

pub(crate) mod accounting;
pub(crate) mod audit;
#[cfg(feature = "aws")]
pub(crate) mod cloudwatch;
pub(crate) mod events;
pub(crate) mod health;
pub(crate) mod http;
pub(crate) mod metrics;
pub(crate) mod outbox;
pub(crate) mod webhooks;
