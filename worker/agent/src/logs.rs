//! The output of running tasks, in local spools.

pub(crate) mod spools;
pub(crate) mod unstored;
mod wakeups;
