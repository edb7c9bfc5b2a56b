//! The output of running tasks: local spools, and the copy for CloudWatch Logs.

pub(crate) mod cloudwatch;
pub(crate) mod spools;
