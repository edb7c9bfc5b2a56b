//! Calls about jobs: submits, changes, queries, logs and standard input.

pub(crate) mod admission;
pub(crate) mod answers;
pub(crate) mod archives;
pub(crate) mod definitions;
pub(crate) mod delay;
pub(crate) mod inputs;
pub(crate) mod insights;
pub(crate) mod inspect;
pub(crate) mod logs;
pub(crate) mod operations;
pub(crate) mod out_of_date;
pub(crate) mod outbox;
pub(crate) mod progress;
pub(crate) mod queries;
pub(crate) mod rate_limit;
pub(crate) mod requests;
pub(crate) mod results;
pub(crate) mod reuse;
pub(crate) mod revisions;
pub(crate) mod rows;
pub(crate) mod sources;
pub(crate) mod spending;
pub(crate) mod staging;
pub(crate) mod steps;
pub(crate) mod streams;
pub(crate) mod submission;
