//! The Unix users that tasks may run as: a range of private IDs, and people's accounts.

pub(crate) mod accounts;
pub(crate) mod range;
