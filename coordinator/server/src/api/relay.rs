//! Relays a front's calls to the leader: one stream for all of them, with each caller's identity.

mod service;
mod waiting;

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::StreamExt;
use proto::{
    internal::{
        CallRequest, Caller, RelayDown, RelayUp, call_request, relay_down,
        relay_service_client::RelayServiceClient, relay_up,
    },
    v1::{StreamJobsRequest, WorkerMessage},
};
use tokio::{
    sync::{mpsc, watch},
    time::{sleep, timeout},
};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tracing::debug;

pub use service::{RelayedCalls, Relays, ReplyChannel};

use self::waiting::QueuedFrames;
use crate::{
    api::{
        calls::{AnswerSender, Call, Delivery, LeaderRoute, leader_changed},
        memory_budget::Account,
    },
    cluster::{channels::Channels, leadership::Leadership},
};

/// A leader that doesn't take the stream by then is tried again.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// One stream to one leader. A broken link is never repaired; a new link replaces it.
pub struct Link {
    /// The term of the leader at the other end.
    pub term: u64,
    up: mpsc::UnboundedSender<(RelayUp, usize)>,
    waiting: Arc<Mutex<QueuedFrames>>,
    next: AtomicU64,
    calls: Mutex<LinkCalls>,
}

#[derive(Default)]
struct LinkCalls {
    sinks: HashMap<u64, AnswerSender>,
    broken: bool,
}

/// The reason why a call could not be handed to a link.
pub enum RelayError {
    /// The stream is broken. The call is returned, so that it can be routed again.
    Broken(Box<(Caller, call_request::Request)>),
    /// The link's queue is full.
    Full,
}

impl Link {
    /// Opens a call at the other end.
    pub fn open(
        self: &Arc<Self>,
        caller: Caller,
        request: call_request::Request,
        account: &Arc<Account>,
    ) -> Result<Call, RelayError> {
        if !lock(&self.waiting).takes_call() {
            return Err(RelayError::Full);
        }
        let call = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, answers) = Call::channel(account);
        {
            let mut open = lock(&self.calls);
            if open.broken {
                return Err(RelayError::Broken(Box::new((caller, request))));
            }
            open.sinks.insert(call, sender);
        }
        let request = Some(CallRequest {
            request: Some(request),
        });
        let frame = relay_up::Frame::Open(relay_up::Open {
            caller: Some(caller),
            request,
        });
        self.send(call, frame);
        Ok(Call::new(
            answers,
            LeaderRoute::Relayed {
                link: Arc::clone(self),
                call,
            },
        ))
    }

    /// Forwards a worker's next message; false if the queue is full.
    pub fn worker(&self, call: u64, message: WorkerMessage) -> bool {
        if !lock(&self.waiting).takes_message(call) {
            return false;
        }
        self.send(call, relay_up::Frame::Worker(message))
    }

    /// Forwards the next message of a stream of submits; returns the message if the queue is full.
    pub fn stream(
        &self,
        call: u64,
        message: StreamJobsRequest,
    ) -> Result<(), Box<StreamJobsRequest>> {
        if !lock(&self.waiting).takes_message(call) {
            return Err(Box::new(message));
        }
        self.send(call, relay_up::Frame::Stream(message));
        Ok(())
    }

    /// Tells the leader that the caller has consumed `count` messages.
    pub fn taken(&self, call: u64, count: u32) {
        self.send(call, relay_up::Frame::Taken(count));
    }

    /// The caller has gone.
    pub fn hang_up(&self, call: u64) {
        if lock(&self.calls).sinks.remove(&call).is_some() {
            self.send(call, relay_up::Frame::Hangup(relay_up::Hangup {}));
        }
    }

    fn send(&self, call: u64, frame: relay_up::Frame) -> bool {
        let frame = RelayUp {
            call,
            frame: Some(frame),
        };
        let bytes = frame.encoded_len();
        lock(&self.waiting).add(&frame, bytes);
        self.up.send((frame, bytes)).is_ok()
    }

    fn receive(&self, down: RelayDown) {
        let (delivery, last) = match down.frame {
            Some(relay_down::Frame::Response(response)) => match response.response {
                Some(response) => (Delivery::Message(Box::new(response)), false),
                None => return,
            },
            Some(relay_down::Frame::Finish(finish)) => {
                (Delivery::End(finish.refusal.map(Box::new)), true)
            }
            None => return,
        };
        let mut open = lock(&self.calls);
        let delivered = open
            .sinks
            .get(&down.call)
            .is_none_or(|sink| sink.deliver(delivery));
        if last || !delivered {
            open.sinks.remove(&down.call);
        }
        drop(open);
        if !delivered && !last {
            self.send(down.call, relay_up::Frame::Hangup(relay_up::Hangup {}));
        }
    }

    /// Fails every call that is open.
    fn break_off(&self) {
        let mut open = lock(&self.calls);
        open.broken = true;
        for (_, sink) in open.sinks.drain() {
            // If the queue is full, the caller gets `NOT_READ` instead, and retries as well.
            sink.deliver(Delivery::End(Some(Box::new(leader_changed()))));
        }
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Keeps a link to the current leader, until `leadership` ends. `links` holds `None` while there is no link.
pub async fn keep_link(
    channels: Arc<Channels>,
    mut leadership: watch::Receiver<Leadership>,
    links: watch::Sender<Option<Arc<Link>>>,
) {
    loop {
        let present = *leadership.borrow_and_update();
        let Some(leader) = present.other_leader() else {
            if leadership.changed().await.is_err() {
                return;
            }
            continue;
        };
        if let Some((link, down)) = open(&channels, leader, present.term).await {
            links.send_replace(Some(Arc::clone(&link)));
            let more = carry(&link, down, &mut leadership).await;
            links.send_replace(None);
            link.break_off();
            if !more {
                return;
            }
        }
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            () = sleep(RETRY_DELAY) => {}
        }
    }
}

async fn open(
    channels: &Channels,
    leader: u64,
    term: u64,
) -> Option<(Arc<Link>, tonic::Streaming<RelayDown>)> {
    let (up, frames) = mpsc::unbounded_channel();
    let waiting = Arc::<Mutex<QueuedFrames>>::default();
    let counter = Arc::clone(&waiting);
    let frames = UnboundedReceiverStream::new(frames).map(move |(frame, bytes)| {
        lock(&counter).sent(&frame, bytes);
        frame
    });
    let mut client = RelayServiceClient::new(channels.relay(leader)?)
        .max_decoding_message_size(crate::cluster::channels::MESSAGE_BYTES)
        .max_encoding_message_size(crate::cluster::channels::MESSAGE_BYTES);
    match timeout(OPEN_TIMEOUT, client.relay(frames)).await {
        Ok(Ok(response)) => {
            let link = Link {
                term,
                up,
                waiting,
                next: AtomicU64::new(1),
                calls: Mutex::default(),
            };
            Some((Arc::new(link), response.into_inner()))
        }
        Ok(Err(status)) => {
            debug!(leader, %status, "can't open a relay to the leader");
            None
        }
        Err(_) => None,
    }
}

/// Forwards answers until the stream ends or the leader changes; false when this process ends.
async fn carry(
    link: &Link,
    mut down: tonic::Streaming<RelayDown>,
    leadership: &mut watch::Receiver<Leadership>,
) -> bool {
    loop {
        tokio::select! {
            message = down.message() => match message {
                Ok(Some(message)) => link.receive(message),
                Ok(None) => return true,
                Err(status) => {
                    debug!(term = link.term, %status, "the relay to the leader broke");
                    return true;
                }
            },
            changed = leadership.changed() => {
                if changed.is_err() {
                    return false;
                }
                if leadership.borrow_and_update().term != link.term {
                    return true;
                }
            }
        }
    }
}
