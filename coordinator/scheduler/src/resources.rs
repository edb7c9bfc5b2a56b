//! The resources that tasks need, and where they come from: amounts (`shape`), a job's requirements, the workers'
//! sessions, pools and licenses.

pub(crate) mod faults;
pub(crate) mod licenses;
pub(crate) mod pools;
pub(crate) mod requirements;
pub(crate) mod session;
pub(crate) mod shape;
