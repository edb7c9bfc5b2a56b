//! Snapshots on their way, piece by piece, on a connection of their own.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use proto::internal::{SnapshotChunk, peer_service_client::PeerServiceClient};
use replication::{Input, PeerMessage, ReplicaError, SnapshotFiles, SnapshotMetadata};
use tokio::{sync::mpsc, task::spawn_blocking, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};
use tracing::{info, warn};

use super::Membership;
use crate::{
    api::status,
    cluster::{channels::Channels, member::Running},
    identity::Identity,
    threads::{queue, replica},
};

const CHUNK_BYTES: usize = 256 << 10;
/// A transfer without progress for so long has failed.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
/// The receiver verifies and syncs the whole file after the last chunk.
const STORE_TIMEOUT: Duration = Duration::from_secs(120);

/// Sends snapshots.
#[derive(Clone)]
pub struct Sender {
    pub membership: Membership,
    pub channels: Arc<Channels>,
    pub files: Arc<Mutex<SnapshotFiles>>,
    pub replica: queue::Sender<replica::Message>,
}

impl Sender {
    /// Sends a snapshot and always reports the outcome to the replica.
    pub async fn send(self, message: PeerMessage) {
        let to = message.to;
        let index = message
            .snapshot
            .as_ref()
            .map_or(0, |snapshot| snapshot.index);
        info!(to, index, "sending a snapshot");
        let result = self.transfer(message).await;
        if let Err(status) = &result {
            warn!(to, index, %status, "a snapshot could not be sent");
        }
        let report = replica::Message::Step(Input::SnapshotReport {
            to,
            delivered: result.is_ok(),
        });
        let replica = self.replica.clone();
        // The report must not be lost, so a blocking thread waits for room. The send fails only at shutdown.
        let _ = spawn_blocking(move || replica.send(report)).await;
    }

    async fn transfer(&self, message: PeerMessage) -> Result<(), Status> {
        let channel = self
            .channels
            .own(message.to)
            .ok_or_else(|| Status::not_found("no such member"))?;
        let (sender, chunks) = mpsc::channel(4);
        let mut client = PeerServiceClient::new(channel);
        let feeding = feed(&self.files, &self.membership.cluster_id, message, sender);
        let sending = client.send_snapshot(ReceiverStream::new(chunks));
        let (fed, sent) = tokio::join!(feeding, async { sending.await.map(|_| ()) });
        sent.and(fed)
    }
}

/// Sends the file that `message` names, piece by piece; the first one brings the message.
pub(super) async fn feed(
    files: &Arc<Mutex<SnapshotFiles>>,
    cluster_id: &str,
    message: PeerMessage,
    sender: mpsc::Sender<SnapshotChunk>,
) -> Result<(), Status> {
    let metadata = message
        .snapshot
        .clone()
        .ok_or_else(|| Status::internal("a snapshot message without one"))?;
    let mut head = Some(message);
    let mut offset = 0;
    loop {
        let files = Arc::clone(files);
        let wanted = metadata.clone();
        let read = spawn_blocking(move || {
            files
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .read(&wanted, offset, CHUNK_BYTES)
        });
        let data = read
            .await
            .map_err(|_| Status::internal("the reader ended"))?;
        let data = data.map_err(|failure| Status::internal(failure.to_string()))?;
        if data.is_empty() && offset > 0 {
            break;
        }
        let length = data.len() as u64;
        let chunk = SnapshotChunk {
            message: head.take(),
            cluster_id: cluster_id.to_owned(),
            offset,
            data: data.into(),
        };
        match timeout(CHUNK_TIMEOUT, sender.send(chunk)).await {
            Ok(Ok(())) => offset += length,
            _ => return Err(Status::deadline_exceeded("the receiver takes nothing")),
        }
        if length == 0 {
            break;
        }
    }
    drop(sender);
    Ok(())
}

/// Receives a snapshot into a file; once it is whole, verified and synced, the replica hears of it.
pub(super) async fn receive(
    running: &Running,
    identity: &Identity,
    mut chunks: Streaming<SnapshotChunk>,
) -> Result<(), Status> {
    let first = next(&mut chunks)
        .await?
        .ok_or_else(|| Status::invalid_argument("an empty snapshot"))?;
    let message = first
        .message
        .clone()
        .ok_or_else(|| Status::invalid_argument("the first chunk has no message"))?;
    let metadata = message
        .snapshot
        .clone()
        .ok_or_else(|| Status::invalid_argument("the message has no snapshot"))?;
    running.check_disk(identity, message.from)?;
    if first.cluster_id != running.cluster_id() || message.to != running.id() {
        return Err(status::wrong_peer("a snapshot for or of somebody else"));
    }
    acceptable(running, &message).await?;
    match store(Arc::clone(&running.snapshots), metadata, first, chunks).await? {
        Ok(()) => {}
        Err(failure) if failure.exit_code() == 1 => {
            return Err(Status::aborted(failure.to_string()));
        }
        Err(failure) => {
            running.ending.fail(&failure);
            return Err(Status::internal("the disk failed"));
        }
    }
    let stepped = running
        .replica
        .try_send(replica::Message::Step(Input::Message(message)));
    stepped.map_err(|_| Status::resource_exhausted("the replica is busy"))
}

/// Stores what arrives as a snapshot, verified and durable.
pub async fn store(
    files: Arc<Mutex<SnapshotFiles>>,
    metadata: SnapshotMetadata,
    first: SnapshotChunk,
    mut chunks: Streaming<SnapshotChunk>,
) -> Result<Result<(), ReplicaError>, Status> {
    // One writer for the whole file, off the network's threads; the next start removes an unfinished file.
    let (writer, mut pieces) = mpsc::channel::<SnapshotChunk>(4);
    let writing = spawn_blocking(move || -> Result<(), ReplicaError> {
        let lock = || files.lock().unwrap_or_else(PoisonError::into_inner);
        let mut incoming = lock().receive(&metadata)?;
        while let Some(chunk) = pieces.blocking_recv() {
            if chunk.offset != incoming.size() {
                break;
            }
            lock().write(&mut incoming, &chunk.data)?;
        }
        if incoming.size() < metadata.size {
            lock().abandon(incoming)?;
            return Err(ReplicaError::SnapshotDamaged {
                index: metadata.index,
                reason: "it ended too early",
            });
        }
        lock().finish(incoming).map(|_| ())
    });
    let mut received = writer.send(first).await.is_ok();
    while received && let Some(chunk) = next(&mut chunks).await? {
        received = writer.send(chunk).await.is_ok();
    }
    drop(writer);
    let written = timeout(STORE_TIMEOUT, writing)
        .await
        .map_err(|_| Status::deadline_exceeded("the disk is too slow"))?;
    written.map_err(|_| Status::internal("the writer ended"))
}

/// Whether the replica would take the snapshot, before its first byte is stored.
async fn acceptable(running: &Running, message: &PeerMessage) -> Result<(), Status> {
    let message = message.clone();
    let checked = running
        .ask_replica(move |replica| replica.check(&message))
        .await?;
    checked.map_err(|refused| Status::failed_precondition(refused.to_string()))
}

pub async fn next(chunks: &mut Streaming<SnapshotChunk>) -> Result<Option<SnapshotChunk>, Status> {
    timeout(CHUNK_TIMEOUT, chunks.message())
        .await
        .map_err(|_| Status::deadline_exceeded("the sender sends nothing"))?
}
