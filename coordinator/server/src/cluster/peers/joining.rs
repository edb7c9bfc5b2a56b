//! The server side of joining: admits new members and sends them their first snapshot.

use std::{pin::Pin, sync::Arc, sync::PoisonError};

use coordinator_core::Input as CoreInput;
use futures::{Stream, StreamExt};
use proto::{
    ErrorReason,
    internal::{FetchSnapshotRequest, JoinRequest, JoinResponse, PeerMessage, SnapshotChunk},
};
use replication::{JoinState, MembershipError, SnapshotMetadata};
use tokio::{sync::mpsc, task::spawn_blocking};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};
use tracing::warn;

use super::snapshot;
use crate::{api::status, cluster::member::Running, identity::Identity};

/// A snapshot on its way.
pub(super) type Chunks = Pin<Box<dyn Stream<Item = Result<SnapshotChunk, Status>> + Send>>;

/// A coordinator asks to take part.
pub(super) async fn join(
    running: &Running,
    identity: &Identity,
    request: JoinRequest,
) -> Result<JoinResponse, Status> {
    let member = request.member.unwrap_or_default();
    let refuse = |what: &str| Err(status::wrong_peer(what));
    if !request.cluster_id.is_empty() && request.cluster_id != running.cluster_id() {
        return refuse("it asks to join another cluster");
    }
    if member.name != identity.name || member.id == 0 || member.id == running.id() {
        return refuse("it asks in another member's name");
    }
    let answer = JoinResponse {
        cluster_id: running.cluster_id().to_owned(),
        ..JoinResponse::default()
    };
    let leadership = *running.leadership().borrow();
    if !leadership.leading {
        let leader = leadership
            .leader
            .and_then(|leader| running.roster().find(leader));
        return Ok(JoinResponse { leader, ..answer });
    }
    check_releases(running, &member.name)?;
    let ready = request.ready;
    match running
        .ask_replica(move |replica| replica.join(&member, ready))
        .await?
    {
        Ok(place) => Ok(JoinResponse {
            learner: place == JoinState::Learner,
            voter: place == JoinState::Voter,
            ..answer
        }),
        // Leadership has moved, or another change is in progress. The newcomer will ask again.
        Err(MembershipError::NotLeading | MembershipError::Busy) => Ok(answer),
        Err(unchanged) => Err(refused(&unchanged)),
    }
}

/// Refuses if an active member runs a release without membership changes, since it could no longer follow the log.
fn check_releases(running: &Running, name: &str) -> Result<(), Status> {
    let status = running.replica_status();
    let active = |id: u64| {
        status
            .followers
            .iter()
            .any(|follower| follower.id == id && follower.active)
    };
    let others = running
        .members()
        .into_iter()
        .filter(|member| member.id != running.id() && member.name != name);
    match others
        .into_iter()
        .find(|member| active(member.id) && !running.roster().knows_changes(member.id))
    {
        Some(old) => {
            let message = format!("`{}` runs a release without membership changes", old.name);
            Err(status::refused(
                Code::FailedPrecondition,
                ErrorReason::OldRelease,
                &message,
                "upgrade it first",
                "",
            ))
        }
        None => Ok(()),
    }
}

/// The status for a refused change of members.
pub fn refused(unchanged: &MembershipError) -> Status {
    let (code, reason, hint) = match unchanged {
        MembershipError::NotLeading => (Code::Unavailable, ErrorReason::NotLeader, "call again"),
        MembershipError::Busy => (Code::Unavailable, ErrorReason::Changing, "call again"),
        MembershipError::Removed { .. } => (
            Code::FailedPrecondition,
            ErrorReason::Removed,
            "start it with an empty data directory",
        ),
        MembershipError::NameInUse { .. } => (
            Code::FailedPrecondition,
            ErrorReason::NameInUse,
            "give this one another name; or stop the other, and this one takes its place by itself",
        ),
        MembershipError::Unknown { .. } => (
            Code::NotFound,
            ErrorReason::NotFound,
            "see `millgrid cluster status`; add a new one with `millgrid cluster add NAME`",
        ),
        MembershipError::TooManyInvitations => (
            Code::FailedPrecondition,
            ErrorReason::TooManyInvitations,
            "try again in ten minutes, when those invitations have expired",
        ),
        MembershipError::NoMajority { .. } => (
            Code::FailedPrecondition,
            ErrorReason::NoMajority,
            "bring the others back first; see `millgrid cluster status`",
        ),
    };
    status::refused(code, reason, &unchanged.to_string(), hint, "")
}

/// The newest snapshot that counts the caller as a member; if there is none, one is made.
pub(super) async fn snapshot_for(
    running: &Running,
    request: &FetchSnapshotRequest,
) -> Result<Chunks, Status> {
    if request.cluster_id != running.cluster_id() {
        return Err(status::wrong_peer("a snapshot of another cluster"));
    }
    let id = request.member_id;
    let counts = |metadata: &&SnapshotMetadata| {
        metadata
            .configuration
            .as_ref()
            .is_some_and(|members| members.learners.contains(&id))
    };

    // The lock is held during writes to the disk, and this thread runs the replica.
    let files = Arc::clone(&running.snapshots);
    let listing = spawn_blocking(move || {
        let files = files.lock().unwrap_or_else(PoisonError::into_inner);
        files.list().to_vec()
    });
    let stored = listing
        .await
        .map_err(|_| Status::internal("the reader ended"))?;

    let newest = stored.iter().rfind(counts).cloned();
    let Some(metadata) = newest else {
        running.core.inbox().push(CoreInput::SnapshotWanted);
        return Err(Status::unavailable("the snapshot isn't made yet"));
    };
    let (sender, chunks) = mpsc::channel(4);
    let files = Arc::clone(&running.snapshots);
    let cluster_id = running.cluster_id().to_owned();
    tokio::spawn(async move {
        let message = PeerMessage {
            snapshot: Some(metadata),
            ..PeerMessage::default()
        };
        if let Err(status) = snapshot::feed(&files, &cluster_id, message, sender).await {
            warn!(member = id, %status, "a snapshot could not be sent to a newcomer");
        }
    });
    Ok(Box::pin(ReceiverStream::new(chunks).map(Ok)))
}
