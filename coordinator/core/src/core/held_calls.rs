//! Requests that wait at a leader: until it has applied the first entry of its term, and while the rules rise.
//!
//! A new grid starts at the oldest rules and rises one version with each commit. A call in that time would be refused with
//! `RULES_TOO_OLD`, or create a job or session that keeps the old behaviour for good.

use std::collections::{BTreeSet, VecDeque};

use proto::{
    internal::{Caller, call_request::Request},
    v1::{StreamJobsRequest, WorkerMessage},
};

use super::context::Context;
use crate::{
    history::{History, RulesOutlook},
    limits,
    messages::CallId,
    refusal,
};

/// A new call, or a further message on an open stream.
#[derive(Debug)]
pub(super) enum IncomingRequest {
    Call(Caller, Request),
    Worker(WorkerMessage),
    Stream(StreamJobsRequest),
}

impl IncomingRequest {
    fn encoded_len(&self) -> usize {
        match self {
            Self::Call(caller, request) => caller.encoded_len() + request.encoded_len(),
            Self::Worker(message) => message.encoded_len(),
            Self::Stream(message) => message.encoded_len(),
        }
    }
}

#[derive(Debug)]
pub(super) struct HeldRequest {
    pub call: CallId,
    pub request: IncomingRequest,
}

/// The requests that wait, in the order of their arrival.
#[derive(Debug, Default)]
pub(super) struct HeldCalls {
    requests: VecDeque<HeldRequest>,
    /// The calls that have a request in `requests`.
    calls: BTreeSet<CallId>,
    bytes: usize,
    raise: Option<AwaitedRaise>,
}

/// The leader's wait for the next rules version.
#[derive(Debug, Clone, Copy)]
struct AwaitedRaise {
    from_version: u32,
    /// Local time.
    since_ms: u64,
}

/// Whether this member expects the rules to rise in a moment.
pub(super) fn expects_raise(context: &Context, history: &History) -> bool {
    match history.rules_outlook(context) {
        RulesOutlook::Rising => true,
        // Only a new grid waits for reports. In any other, the silent member may be down for long.
        RulesOutlook::Unknown => context.log_ms() < limits::RULES_WAIT_MS,
        RulesOutlook::Settled => false,
    }
}

impl HeldCalls {
    /// Whether a request must wait although this coordinator leads.
    pub(super) fn must_wait(
        &mut self,
        context: &Context,
        history: &History,
        call: CallId,
        request: &IncomingRequest,
    ) -> bool {
        match request {
            // A session that is open already must go on renewing and reporting.
            IncomingRequest::Worker(_) => self.calls.contains(&call),
            // `cluster status` must work while a member is missing.
            IncomingRequest::Call(_, Request::Mark(_)) => false,
            IncomingRequest::Call(..) | IncomingRequest::Stream(_) => {
                !self.requests.is_empty() || self.awaits_raise(context, history)
            }
        }
    }

    /// Keeps a request for later. If too many wait, the request's whole call is refused.
    pub(super) fn hold(&mut self, context: &mut Context, call: CallId, request: IncomingRequest) {
        if !context.calls().contains(call) {
            return;
        }

        let bytes = self.bytes + request.encoded_len();
        if self.requests.len() >= limits::MAX_HELD_REQUESTS || bytes > limits::MAX_HELD_BYTES {
            return context.finish(call, Err(refusal::overloaded("calls")));
        }

        self.bytes = bytes;
        self.calls.insert(call);
        self.requests.push_back(HeldRequest { call, request });
    }

    /// Takes out all requests, unless they must go on waiting. Only a leader may call this.
    pub(super) fn release(
        &mut self,
        context: &Context,
        history: &History,
    ) -> VecDeque<HeldRequest> {
        if self.awaits_raise(context, history) {
            return VecDeque::new();
        }

        self.bytes = 0;
        self.calls.clear();
        std::mem::take(&mut self.requests)
    }

    /// Drops the requests of a call that has ended.
    pub(super) fn remove(&mut self, call: CallId) {
        if !self.calls.remove(&call) {
            return;
        }

        self.requests.retain(|held| {
            if held.call == call {
                self.bytes -= held.request.encoded_len();
            }
            held.call != call
        });
    }

    /// Refuses the calls that haven't begun, so that their callers turn to the next leader.
    pub(super) fn resign(&mut self, context: &mut Context) {
        for held in std::mem::take(self).requests {
            if matches!(held.request, IncomingRequest::Call(..)) {
                context.finish(held.call, Err(refusal::not_leader()));
            }
        }
    }

    /// Whether the next rules version is expected and not overdue. A raise that never commits must not stop the grid.
    fn awaits_raise(&mut self, context: &Context, history: &History) -> bool {
        if history.rules_outlook(context) != RulesOutlook::Rising {
            self.raise = None;
            return expects_raise(context, history);
        }

        let version = context.state().rules_version();
        self.raise.take_if(|raise| raise.from_version != version);
        let raise = self.raise.get_or_insert(AwaitedRaise {
            from_version: version,
            since_ms: context.now_ms(),
        });

        context.now_ms() < raise.since_ms + limits::RULES_WAIT_MS
    }
}
