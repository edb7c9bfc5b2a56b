//! The tables that bring jobs into the grid: request ids and streams, which make a submit idempotent, the blobs that jobs
//! refer to, job definitions, and schedules.

pub(crate) mod blobs;
pub(crate) mod definitions;
pub(crate) mod requests;
pub(crate) mod schedules;
pub(crate) mod streams;
