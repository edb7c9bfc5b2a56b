//! How users share the grid: access control, queues with their recent usage and quotas, budgets, reservations and
//! preemption.

pub(crate) mod access;
pub(crate) mod budgets;
pub(crate) mod preemption;
pub(crate) mod queue;
pub(crate) mod quotas;
pub(crate) mod reservations;
pub(crate) mod usage;
