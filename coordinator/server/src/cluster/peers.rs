//! The transport between replicas: one ordered stream to each other member, and snapshots and segments beside it.

mod joining;
mod push;
mod segment;
mod service;
pub mod snapshot;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use proto::v1::Member;
use replication::PeerMessage;
use tokio::{runtime::Handle, sync::mpsc};

pub use joining::refused;
pub use service::PeerListener;

use crate::exit::Ending;

/// Messages for one member that may wait, and the bytes of their entries. Further messages are dropped: raft sends them
/// again.
const WAITING_MESSAGES: usize = 4_096;
const WAITING_BYTES: usize = 64 << 20;

/// The identity of this member and its cluster.
#[derive(Debug, Clone)]
pub struct Membership {
    /// The cluster's id.
    pub cluster_id: String,
    /// This member's id.
    pub me: u64,
    /// The record that this member sends to its peers.
    pub record: Member,
}

/// The other members, as the replica sees them. Sending never waits.
pub struct Peers {
    queues: BTreeMap<u64, Queue>,
    snapshots: snapshot::Sender,
    ending: Ending,
    runtime: Handle,
}

struct Queue {
    sender: mpsc::Sender<PeerMessage>,
    bytes: Arc<AtomicUsize>,
}

impl Peers {
    /// Sends to all coordinators that `snapshots.channels` knows, including those added later.
    pub fn new(snapshots: snapshot::Sender, ending: Ending, runtime: Handle) -> Self {
        Self {
            queues: BTreeMap::new(),
            snapshots,
            ending,
            runtime,
        }
    }

    /// Puts a message on its way; false when it was dropped.
    pub fn send(&mut self, message: PeerMessage) -> bool {
        // A peer's queue is closed if its stream ended for lack of an address.
        let is_fed = self
            .queues
            .get(&message.to)
            .is_some_and(|queue| !queue.sender.is_closed());
        if !is_fed && !self.begin(message.to) {
            return false;
        }
        let Some(queue) = self.queues.get(&message.to) else {
            return false;
        };
        let size = size(&message);
        if queue.bytes.load(Ordering::Relaxed) + size > WAITING_BYTES {
            return false;
        }
        queue.bytes.fetch_add(size, Ordering::Relaxed);
        let sent = queue.sender.try_send(message).is_ok();
        if !sent {
            queue.bytes.fetch_sub(size, Ordering::Relaxed);
        }
        sent
    }

    /// Starts the stream to a peer. Returns false if the peer's address is unknown.
    fn begin(&mut self, peer: u64) -> bool {
        let snapshot::Sender {
            membership,
            channels,
            replica,
            ..
        } = self.snapshots.clone();
        if channels.roster().find(peer).is_none() {
            return false;
        }
        let (sender, messages) = mpsc::channel(WAITING_MESSAGES);
        let bytes = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&bytes);
        let ending = self.ending.clone();
        let stream = push::Stream {
            membership,
            peer,
            channels,
            messages,
            bytes: counted,
            replica,
            ending,
        };
        self.runtime.spawn(stream.run());
        self.queues.insert(peer, Queue { sender, bytes });
        true
    }

    /// Drops the queues of peers that the roster no longer knows.
    pub fn forget_former(&mut self) {
        let roster = Arc::clone(self.snapshots.channels.roster());
        self.queues.retain(|peer, _| roster.find(*peer).is_some());
    }

    /// Streams the snapshot that `message` names, then the message. The outcome is always reported to the replica.
    pub fn send_snapshot(&self, message: PeerMessage) {
        self.runtime.spawn(self.snapshots.clone().send(message));
    }
}

/// A message's approximate size on the wire, in bytes.
fn size(message: &PeerMessage) -> usize {
    message
        .entries
        .iter()
        .map(|entry| entry.data.len() + 32)
        .sum::<usize>()
        + 64
}
