//! The isolation of tasks from one another and from the machine: separate users and sandboxes.

pub(crate) mod accounts;
pub(crate) mod fixed_path;
pub(crate) mod sandbox;
pub(crate) mod task_user;
pub(crate) mod users;
