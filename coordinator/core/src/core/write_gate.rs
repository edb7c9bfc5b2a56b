//! Refuses users' writes while another cluster may have replaced this one.
//!
//! The server decides until when that is impossible. Writes and submit streams that are open at that time are ended
//! too: a write that was proposed before the process froze must not be acknowledged after it thaws.

use std::collections::BTreeSet;

use proto::{
    ErrorReason,
    internal::{Refusal, call_request::Request},
    v1::Role,
};

use super::{
    context::Context,
    routes::{Kind, allows, kind_of},
};
use crate::{messages::CallId, refusal};

/// The deadline for users' writes, and the open calls that it applies to.
#[derive(Debug)]
pub(super) struct WriteGate {
    /// Local time.
    until_ms: u64,
    open: BTreeSet<CallId>,
}

impl Default for WriteGate {
    fn default() -> Self {
        Self {
            until_ms: u64::MAX,
            open: BTreeSet::new(),
        }
    }
}

impl WriteGate {
    pub(super) fn allow_until(&mut self, until_ms: u64) {
        self.until_ms = until_ms;
    }

    pub(super) fn is_open(&self, context: &Context) -> bool {
        context.now_ms() < self.until_ms
    }

    /// Whether the leader may handle this call. A call that it may not handle has been refused.
    pub(super) fn admit(&mut self, context: &mut Context, call: CallId, request: &Request) -> bool {
        if !is_users_write(request) {
            return true;
        }
        if !self.is_open(context) {
            context.finish(call, Err(unconfirmed()));
            return false;
        }

        // The write is ended if it is still open at the deadline.
        if context.calls().contains(call) {
            self.open.insert(call);
        }
        true
    }

    /// Ends the open writes once the deadline has passed. They may still commit, as after a change of leader.
    pub(super) fn expire(&mut self, context: &mut Context) {
        if context.now_ms() >= self.until_ms {
            for call in std::mem::take(&mut self.open) {
                context.finish(call, Err(unconfirmed()));
            }
        }
    }

    pub(super) fn remove(&mut self, call: CallId) {
        self.open.remove(&call);
    }
}

fn is_users_write(request: &Request) -> bool {
    match request {
        Request::TaskCall(call) => call
            .request
            .as_ref()
            .and_then(|call| call.request.as_ref())
            .is_some_and(is_users_write),
        // These serve attempts that are already running, and promise nothing that outlives them.
        Request::ReportProgress(_) | Request::WriteInput(_) | Request::ExecTask(_) => false,
        request => kind_of(request) == Kind::Write && allows(request).contains(&Role::Client),
    }
}

fn unconfirmed() -> Refusal {
    let message =
        "writes are paused until S3 confirms that no restored cluster has replaced this one";
    let hint = "restore the coordinators' access to S3; if nobody has run `restore` or `recover`, an admin can resume \
                writes with `millgrid cluster confirm-active`";
    refusal::refusal(
        refusal::Code::Unavailable,
        ErrorReason::ActiveUnconfirmed,
        message,
        hint,
    )
}
