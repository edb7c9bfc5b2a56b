//! Failures of this machine, as an attempt's end reports them.

use std::io;

use proto::v1::Cause;
use worker_core::AttemptError;

/// A retryable failure of this machine; another worker may do better.
pub fn system(what: &str, error: &io::Error) -> AttemptError {
    AttemptError {
        cause: Cause::StageIn,
        detail: format!("the worker can't {what}: {error}"),
        retryable: true,
    }
}
