//! The output of running tasks: local spools, and the copy for CloudWatch Logs.

#[cfg_attr(not(feature = "aws"), path = "logs/cloudwatch/absent.rs")]
pub(crate) mod cloudwatch;
pub(crate) mod spools;
pub(crate) mod unstored;
mod wakeups;
