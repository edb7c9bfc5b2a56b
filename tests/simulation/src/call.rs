//! Calls under way: from a client or a worker through a front to the leader and back.

use std::collections::BTreeMap;

use coordinator_core::CallId;
use proto::{
    internal::{Caller, Refusal, call_request, call_response},
    v1::WorkerMessage,
};

/// The party that opened a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Client {
        client: usize,
        operation: u64,
    },
    Worker {
        worker: usize,
        incarnation: u64,
        stream: u64,
    },
}

/// A call, as long as both ends know of it.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) origin: Origin,
    pub(crate) front: usize,
    pub(crate) leader: usize,
    /// The boot counts of front and leader when the call opened: a restarted process doesn't know the call.
    pub(crate) front_boot: u64,
    pub(crate) leader_boot: u64,
    /// A message was lost: nothing more gets through, as in a connection that hangs.
    pub(crate) broken: bool,
    /// The latest arrival time in each direction, which keeps messages in order.
    pub(crate) last_up_us: u64,
    pub(crate) last_down_us: u64,
    /// For a read: the highest index that any replica knew to be committed when the read began.
    pub(crate) sees: Option<u64>,
    /// The time when the newest renewal arrived at the leader, by nonce.
    pub(crate) renewals: BTreeMap<u64, u64>,
}

/// A message from the caller to the leader.
#[derive(Debug, Clone)]
pub(crate) enum ToLeader {
    Open {
        caller: Caller,
        request: call_request::Request,
    },
    Worker(WorkerMessage),
    Hangup,
}

/// A message from the leader to the caller.
#[derive(Debug, Clone)]
pub(crate) enum ToCaller {
    Response(call_response::Response),
    Finish(Result<(), Refusal>),
}

/// All calls, by number.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    pub(crate) by_id: BTreeMap<CallId, Call>,
    last: u64,
}

impl Calls {
    pub(crate) fn matching(&self, is_meant: impl Fn(&Call) -> bool) -> Vec<CallId> {
        self.by_id
            .iter()
            .filter(|(_, call)| is_meant(call))
            .map(|(id, _)| *id)
            .collect()
    }

    pub(crate) fn add(&mut self, call: Call) -> CallId {
        self.last += 1;
        let id = CallId(self.last);
        self.by_id.insert(id, call);
        id
    }
}
