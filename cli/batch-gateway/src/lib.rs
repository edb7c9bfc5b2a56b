//! The gateway of `millgrid batch`: it serves the AWS Batch API and the reading part of CloudWatch Logs on loopback, and
//! calls the grid with the user's certificate. `docs/design/batch-api.md` has the reasons.

#![cfg_attr(test, allow(clippy::unwrap_used))]
// These macros panic at a closed pipe; `output::line` and `terminal::tell!` don't.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

mod address;
mod cancel;
mod container;
mod definitions;
mod describe;
mod environment;
mod error;
mod http;
mod job;
mod json;
mod list;
mod logs;
mod misconfiguration;
mod model;
mod names;
mod nodes;
mod paging;
mod queues;
mod retry;
mod spec;
mod start_errors;
mod status;
mod submit;

pub use self::{
    address::Address, environment::command_variables, http::Gateway, names::DefinitionRef,
};

/// The context of one API call.
struct Call {
    /// The grid, with the call's deadline.
    grid: client::Grid,
    /// The region that the client signed for. It only appears in ARNs.
    region: String,
    /// The same in all of an SDK's tries of this call; empty if the client sends no invocation ID.
    request_id: String,
}

impl Call {
    /// The ARN of a resource such as a `job-queue`.
    fn arn(&self, kind: &str, name: &str) -> String {
        format!("arn:aws:batch:{}:000000000000:{kind}/{name}", self.region)
    }
}
