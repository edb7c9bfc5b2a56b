//! What the state keeps, and for how long: the memory limit, each owner's share of the bounded tables, the history of
//! ended jobs, and the outboxes of ends that have not been sent yet.

pub(crate) mod history;
pub(crate) mod memory;
pub(crate) mod outbox;
pub(crate) mod owners;
