//! The current attempt of a multi-node job (a *gang*), whose nodes are the job's tasks.

use bytes::Bytes;
use proto::v1::Cause;

use super::EndedAttempt;

/// The state that the nodes of one attempt share. It exists from their grant until the last of them has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Gang {
    /// Each node's address, by rank; empty until the node is ready.
    pub addresses: Vec<String>,
    /// The port that node 0 has chosen.
    pub port: u32,
    /// The log time at which the attempt fails unless all nodes are ready.
    pub ready_by_ms: u64,
    /// The first node that failed, or that the grid stopped.
    pub first_failure: Option<u32>,
    /// The cancel or time limit that ends the whole job, so that no attempt follows.
    pub stopped: Option<Cause>,
}

impl Gang {
    /// Whether all nodes were ready and were told to start.
    pub fn has_started(&self) -> bool {
        self.addresses.iter().all(|address| !address.is_empty())
    }

    /// Whether the attempt is being stopped, and only waits for its nodes to end.
    pub fn is_stopping(&self) -> bool {
        self.first_failure.is_some() || self.stopped.is_some()
    }

    /// The log time at which the wait for the nodes ends, while it lasts.
    pub fn deadline(&self) -> Option<u64> {
        (!self.has_started() && !self.is_stopping()).then_some(self.ready_by_ms)
    }
}

/// The end of a node, kept until the other nodes have ended too.
#[derive(Debug, Clone)]
pub(crate) struct NodeEnd {
    pub fact: EndedAttempt,
    /// The reason why the node was asked to stop, if it was.
    pub killed: Option<Cause>,
    /// Whether trying again could help.
    pub retryable: bool,
    /// An encoded manifest: there are outputs to publish.
    pub manifest: Option<Bytes>,
}

impl NodeEnd {
    pub fn is_success(&self) -> bool {
        self.fact.cause == Cause::ExitCode && self.fact.exit_code == 0
    }
}
