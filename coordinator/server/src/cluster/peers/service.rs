//! The receiving end: who sends is checked against the certificate, and only the newest stream of each counts.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use proto::{
    ErrorReason,
    internal::{
        FetchSamplesRequest, FetchSamplesResponse, FetchSegmentRequest, FetchSegmentResponse,
        FetchSnapshotRequest, JoinRequest, JoinResponse, PeerBatch, ProbeRequest, ProbeResponse,
        PushResponse, SendSnapshotResponse, SnapshotChunk, peer_service_server::PeerService,
    },
};
use replication::Input;
use tokio::time::timeout;
use tonic::{Code, Request, Response, Status, Streaming};

use super::{joining, segment, snapshot};
use crate::{
    api::{identity, status},
    clock,
    cluster::member::{Member, Running},
    insights,
    threads::replica,
};

const EPOCH: &str = "millgrid-epoch";
/// The time for which a coordinator that isn't bootstrapped waits for a stream's first batch.
const FIRST_BATCH: Duration = Duration::from_secs(1);

/// Receives the messages of the other members' replicas.
pub struct PeerListener {
    member: Arc<Member>,
    /// The newest epoch of each sender.
    epochs: Mutex<HashMap<u64, u64>>,
}

/// The epoch above which a receiver takes a stream, if it said so.
pub(super) fn known_epoch(status: &Status) -> Option<u64> {
    status.metadata().get(EPOCH)?.to_str().ok()?.parse().ok()
}

impl PeerListener {
    /// The service of this member.
    pub fn new(member: Arc<Member>) -> Self {
        Self {
            member,
            epochs: Mutex::default(),
        }
    }

    /// Before bootstrap: checks the stream's first batch for a sign that this coordinator has lost its disk.
    async fn detect_lost_disk(&self, request: Request<Streaming<PeerBatch>>) {
        let Ok(sender) = identity(request.extensions()) else {
            return;
        };
        if let Ok(Ok(Some(batch))) = timeout(FIRST_BATCH, request.into_inner().message()).await {
            self.member
                .lost
                .heard(&sender.name, &batch, self.member.id());
        }
    }

    /// Whether this is the newest stream of its sender, so far.
    fn newest(&self, from: u64, epoch: u64, first: bool) -> Result<(), Status> {
        let mut epochs = self.epochs.lock().unwrap_or_else(PoisonError::into_inner);
        let known = epochs.entry(from).or_insert(0);
        if epoch < *known || (first && epoch == *known) {
            let mut refused = status::refused(
                Code::FailedPrecondition,
                ErrorReason::OldEpoch,
                "a newer stream took over",
                "",
                "",
            );
            if let Ok(value) = known.to_string().parse() {
                refused.metadata_mut().insert(EPOCH, value);
            }
            return Err(refused);
        }
        *known = epoch;
        Ok(())
    }
}

#[tonic::async_trait]
impl PeerService for PeerListener {
    async fn push(
        &self,
        request: Request<Streaming<PeerBatch>>,
    ) -> Result<Response<PushResponse>, Status> {
        let running = match self.member.running() {
            Ok(running) => running,
            Err(refused) => {
                self.detect_lost_disk(request).await;
                return Err(refused);
            }
        };
        let identity = identity(request.extensions())?;
        let mut batches = request.into_inner();
        let mut sender = None;
        while let Some(batch) = batches.message().await? {
            let first = sender.is_none();
            let sender = *sender.get_or_insert(batch.from);
            check(&running, sender, &batch)?;
            if first {
                running.check_disk(&identity, sender)?;
            }
            self.newest(sender, batch.epoch, first)?;
            if let Some(record) = batch
                .sender
                .filter(|one| one.id == sender && one.name == identity.name)
            {
                running.roster().note(batch.epoch, record);
            }
            for message in batch.messages {
                // A full inbox drops the message, as a network does.
                let _ = running
                    .replica
                    .try_send(replica::Message::Step(Input::Message(message)));
            }
        }
        Ok(Response::new(PushResponse {}))
    }

    async fn send_snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<SendSnapshotResponse>, Status> {
        let running = self.member.running()?;
        let identity = identity(request.extensions())?;
        snapshot::receive(&running, &identity, request.into_inner()).await?;
        Ok(Response::new(SendSnapshotResponse {}))
    }

    async fn fetch_segment(
        &self,
        request: Request<FetchSegmentRequest>,
    ) -> Result<Response<FetchSegmentResponse>, Status> {
        let running = self.member.running()?;
        running.peer_of(&request)?;
        segment::read(&running, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn fetch_samples(
        &self,
        request: Request<FetchSamplesRequest>,
    ) -> Result<Response<FetchSamplesResponse>, Status> {
        let running = self.member.running()?;
        running.peer_of(&request)?;
        insights::peers::page(&running, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let running = self.member.running()?;
        let identity = identity(request.extensions())?;
        joining::join(&running, &identity, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn probe(
        &self,
        request: Request<ProbeRequest>,
    ) -> Result<Response<ProbeResponse>, Status> {
        let running = self.member.running()?;
        running.peer_of(&request)?;
        let ProbeRequest { cluster_id, to } = request.into_inner();
        if cluster_id != running.cluster_id() || to != running.id() {
            return Err(status::wrong_peer("a probe for another member"));
        }
        Ok(Response::new(ProbeResponse {
            active_age_ms: running.lease.age_ms(clock::boot_ms()),
        }))
    }

    type FetchSnapshotStream = joining::Chunks;

    async fn fetch_snapshot(
        &self,
        request: Request<FetchSnapshotRequest>,
    ) -> Result<Response<Self::FetchSnapshotStream>, Status> {
        let running = self.member.running()?;
        let identity = identity(request.extensions())?;
        running.check_disk(&identity, request.get_ref().member_id)?;
        joining::snapshot_for(&running, &request.into_inner())
            .await
            .map(Response::new)
    }
}

fn check(running: &Running, sender: u64, batch: &PeerBatch) -> Result<(), Status> {
    let refuse = |what: &str| Err(status::wrong_peer(what));
    if batch.cluster_id != running.cluster_id() {
        return refuse("messages of another cluster");
    }
    if batch.from != sender || batch.messages.iter().any(|message| message.from != sender) {
        return refuse("messages in another member's name");
    }
    if batch.to != running.id()
        || batch
            .messages
            .iter()
            .any(|message| message.to != running.id())
    {
        return refuse("messages for another member");
    }
    Ok(())
}
