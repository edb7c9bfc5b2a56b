//! The leader's end of the relays.

use std::{
    collections::HashMap,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
};

use coordinator_core::{CallId, Input, allows, refusal};
use futures::{Stream, StreamExt};
use proto::{
    internal::{
        Caller, GetMemberStatusRequest, MemberReport, Refusal, RelayDown, RelayUp, ReportResponse,
        call_request, relay_service_server::RelayService, relay_up,
    },
    v1::{ChangeMembersRequest, ChangeMembersResponse, MemberStatus, Role},
};
use tokio::{
    runtime::Handle,
    sync::{Notify, mpsc},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use tracing::warn;

use crate::{
    api::{
        calls::{CoreHandle, Delivery, Sink, not_leading, overloaded, wrong_role},
        status,
    },
    cluster::member::{Member, Running},
    identity::Identity,
    threads::inbox::Lane,
};

/// Answers that may wait for one front, and their bytes. A front that is further behind is cut off.
const WAITING_ANSWERS: usize = 65_536;
const WAITING_BYTES: usize = 512 << 20;

/// The channel for the answers to all calls of one relaying coordinator.
#[derive(Clone)]
pub struct ReplyChannel {
    frames: mpsc::Sender<(Result<RelayDown, Status>, usize)>,
    waiting: Arc<AtomicUsize>,
    /// Notified when a frame is dropped. The stream must then end, or calls would wait for that frame for ever.
    broken: Arc<Notify>,
}

impl ReplyChannel {
    fn new() -> (Self, impl Stream<Item = Result<RelayDown, Status>>) {
        let (frames, receiver) = mpsc::channel(WAITING_ANSWERS);
        let down = Self {
            frames,
            waiting: Arc::default(),
            broken: Arc::default(),
        };
        let waiting = Arc::clone(&down.waiting);
        let frames = ReceiverStream::new(receiver).map(move |(frame, bytes)| {
            waiting.fetch_sub(bytes, Ordering::Relaxed);
            frame
        });
        (down, frames)
    }

    /// Sends a frame; false when there is no room for it.
    pub fn send(&self, frame: RelayDown) -> bool {
        let bytes = frame.encoded_len();
        let has_space = self.waiting.fetch_add(bytes, Ordering::Relaxed) + bytes <= WAITING_BYTES;
        let sent = has_space && self.frames.try_send((Ok(frame), bytes)).is_ok();
        if !sent {
            self.waiting.fetch_sub(bytes, Ordering::Relaxed);
            self.broken.notify_one();
        }
        sent
    }
}

/// Takes the calls that other members relay.
pub struct Relays {
    /// The member that serves the relayed calls.
    pub member: Arc<Member>,
    /// The runtime that serves clients. It decodes and admits relayed calls too, because the peer port's runtime runs the
    /// replica, whose heartbeats must not wait for them.
    pub network_runtime: Handle,
}

type Frames = Pin<Box<dyn Stream<Item = Result<RelayDown, Status>> + Send>>;

#[tonic::async_trait]
impl RelayService for Relays {
    type RelayStream = Frames;

    async fn relay(
        &self,
        request: Request<Streaming<RelayUp>>,
    ) -> Result<Response<Frames>, Status> {
        let running = self.member.running()?;
        let front = running.peer_of(&request)?;
        let leadership = *running.leadership().borrow();
        if !leadership.leading {
            return Err(status::from_refusal(&not_leading()));
        }
        let (down, frames) = ReplyChannel::new();
        let stream = FrontendStream {
            running,
            identity: front,
            down,
            calls: Arc::default(),
        };
        let serving = stream.serve(request.into_inner(), leadership.term);
        self.network_runtime.spawn(serving);
        Ok(Response::new(Box::pin(frames)))
    }

    async fn get_member_status(
        &self,
        request: Request<GetMemberStatusRequest>,
    ) -> Result<Response<MemberStatus>, Status> {
        let running = self.member.running()?;
        running.peer_of(&request)?;
        running
            .own_status(request.into_inner().digest_index)
            .await
            .map(Response::new)
    }

    async fn report(
        &self,
        request: Request<MemberReport>,
    ) -> Result<Response<ReportResponse>, Status> {
        let running = self.member.running()?;
        let identity = running.peer_of(&request)?;
        let mut report = request.into_inner();
        running.check_disk(&identity, report.from)?;
        if report.cluster_id != running.cluster_id() {
            return Err(status::wrong_peer("a report of another cluster"));
        }
        running
            .core
            .culprits()
            .learn(std::mem::take(&mut report.culprits));
        running.core.inbox().push(Input::Reported(Box::new(report)));
        Ok(Response::new(ReportResponse {}))
    }

    async fn change_members(
        &self,
        request: Request<ChangeMembersRequest>,
    ) -> Result<Response<ChangeMembersResponse>, Status> {
        let running = self.member.running()?;
        running.peer_of(&request)?;
        running
            .change_members(request.into_inner())
            .await
            .map(Response::new)
    }
}

/// The open calls of one front, by its numbers. Shared with their sinks: whoever ends a call removes it.
#[derive(Default)]
pub struct RelayedCalls(Mutex<HashMap<u64, (CallId, Lane)>>);

impl RelayedCalls {
    /// Forgets a call that is over.
    pub fn remove(&self, number: u64) -> Option<(CallId, Lane)> {
        self.lock().remove(&number)
    }

    fn get(&self, number: u64) -> Option<(CallId, Lane)> {
        self.lock().get(&number).copied()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, (CallId, Lane)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The stream of one relaying coordinator.
struct FrontendStream {
    running: Arc<Running>,
    identity: Arc<Identity>,
    down: ReplyChannel,
    calls: Arc<RelayedCalls>,
}

impl FrontendStream {
    async fn serve(self, mut up: Streaming<RelayUp>, term: u64) {
        let mut leadership = self.running.leadership();
        loop {
            tokio::select! {
                frame = up.message() => match frame {
                    Ok(Some(frame)) => self.take(frame),
                    Ok(None) | Err(_) => break,
                },
                () = self.down.frames.closed() => break,
                () = self.down.broken.notified() => {
                    warn!(front = self.identity.name, "a relay reads its answers too slowly, and is reset");
                    break;
                }
                changed = leadership.changed() => {
                    let present = *leadership.borrow_and_update();
                    if changed.is_err() || !present.leading || present.term != term {
                        // Further answers of the core are dropped: the front fails all calls of this stream.
                        let _ = self.down.frames.try_send((Err(status::from_refusal(&not_leading())), 0));
                        break;
                    }
                }
            }
        }
        let open = std::mem::take(&mut *self.calls.lock());
        for (call, lane) in open.into_values() {
            self.running
                .core
                .inbox()
                .follow(lane, Input::Hangup { call });
        }
    }

    fn take(&self, frame: RelayUp) {
        let core: &CoreHandle = &self.running.core;
        match (frame.frame, self.calls.get(frame.call)) {
            (Some(relay_up::Frame::Open(open)), None) => {
                let request = open.request.and_then(|request| request.request);
                if let Err(refusal) = self.open(frame.call, open.caller, request) {
                    self.sink(frame.call)
                        .deliver(Delivery::End(Some(Box::new(refusal))));
                }
            }
            (Some(relay_up::Frame::Worker(message)), Some((call, _))) => {
                self.end_if_dropped(frame.call, core.worker(call, message).is_err());
            }
            (Some(relay_up::Frame::Stream(message)), Some((call, _))) => {
                self.end_if_dropped(frame.call, core.stream(call, message).is_err());
            }
            (Some(relay_up::Frame::Taken(count)), Some((call, lane))) => {
                core.inbox().follow(lane, Input::Taken { call, count });
            }
            (Some(relay_up::Frame::Hangup(_)), Some(_)) => self.hang_up(frame.call),
            // Frames of a call that is over already, or no frame at all.
            _ => {}
        }
    }

    fn open(
        &self,
        number: u64,
        caller: Option<Caller>,
        request: Option<call_request::Request>,
    ) -> Result<(), Refusal> {
        let (Some(caller), Some(request)) = (caller, request) else {
            return Err(refusal::invalid(
                "request",
                "a call of a release that this coordinator doesn't know",
                "upgrade it",
            ));
        };
        // The front has checked the role already; the leader checks it again.
        let role = caller.role();
        let own = role != Role::Coordinator || caller.name == self.identity.name;
        if !own || !allows(&request).contains(&role) {
            return Err(wrong_role(&caller.name));
        }
        if let call_request::Request::TransferLeader(request) = request {
            return self.running.begin_transfer(&request.member);
        }
        // The lock spans the open and the insert, so that an immediate answer finds the entry that it removes.
        let mut calls = self.calls.lock();
        let opened = self.running.core.open(caller, request, self.sink(number))?;
        calls.insert(number, opened);
        Ok(())
    }

    /// Ends a call whose message found no room. A worker then reconnects and reports what it holds; a client sends
    /// again what was not answered.
    fn end_if_dropped(&self, number: u64, dropped: bool) {
        if dropped {
            self.hang_up(number);
            self.sink(number)
                .deliver(Delivery::End(Some(Box::new(overloaded()))));
        }
    }

    fn sink(&self, call: u64) -> Sink {
        Sink::Relay {
            call,
            calls: Arc::clone(&self.calls),
            down: self.down.clone(),
        }
    }

    fn hang_up(&self, number: u64) {
        if let Some((call, lane)) = self.calls.remove(number) {
            self.running
                .core
                .inbox()
                .follow(lane, Input::Hangup { call });
        }
    }
}
