//! Health checks, metrics, events and the audit log.

pub(crate) mod audit;
pub(crate) mod cloudwatch;
pub(crate) mod events;
pub(crate) mod health;
pub(crate) mod http;
pub(crate) mod metrics;
