//! The leader's side of workers: sessions, plans, grants, and the calls that workers and their tasks make.

pub(crate) mod execs;
pub(crate) mod grants;
pub(crate) mod locality;
mod old_outputs;
pub(crate) mod planner_guard;
pub(crate) mod planning;
pub(crate) mod reports;
pub(crate) mod sessions;
pub(crate) mod specs;
pub(crate) mod task_calls;
pub(crate) mod worker_calls;
