//! A coordinator with an empty disk joins an existing grid.
//!
//! The newcomer keeps asking the leader: first for the log, which begins with a snapshot, and once it has caught up,
//! for a vote. The leader decides on both (`replication::Replica::join`). A crash in between loses nothing: the
//! newcomer asks again.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use proto::{
    ErrorReason,
    internal::{
        FetchSnapshotRequest, JoinRequest, JoinResponse, peer_service_client::PeerServiceClient,
    },
    v1::{self, cluster_service_client::ClusterServiceClient},
};
use tokio::time::{sleep, timeout};
use tonic::{
    Code, Status,
    transport::{Channel, ClientTlsConfig, Endpoint},
};
use tracing::{error, info, warn};

use super::{Member, Running};
use crate::{
    api::status,
    clock,
    cluster::{channels, peers::snapshot},
    exit::Exit,
};

/// Pause between two join requests.
const JOIN_INTERVAL: Duration = Duration::from_millis(200);
/// A coordinator that doesn't answer by then is asked again later.
const ANSWER: Duration = Duration::from_secs(2);
/// After this long without a leader, a member looks up the others' addresses.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(3);
/// A member counts as caught up when it is at most this many entries behind the commit index.
const CLOSE: u64 = 1_000;

impl Member {
    /// Keeps asking to join for as long as this coordinator is not a voter.
    pub async fn keep_joining(self: Arc<Self>) {
        let mut said = String::new();
        let mut leader = None;
        loop {
            if let Ok(running) = self.running()
                && running.votes()
            {
                info!("this coordinator is a voter");
                let mut changes = running.roster().changes();
                // A member stays a voter until it is removed or replaced, which ends its process.
                while running.votes() {
                    if changes.changed().await.is_err() {
                        return;
                    }
                }
            }
            match self.ask(&mut leader).await {
                Ok(()) => said.clear(),
                Err(status)
                    if status::reason(&status)
                        .is_some_and(|reason| reason == ErrorReason::Removed) =>
                {
                    error!(%status, "this disk was removed from the grid");
                    return self.ending.end(Exit::Removed);
                }
                Err(status) if status.message() != said => {
                    warn!(
                        reason = status.message(),
                        "this coordinator can't join yet; retrying"
                    );
                    status.message().clone_into(&mut said);
                }
                Err(_) => {}
            }
            sleep(JOIN_INTERVAL).await;
        }
    }

    /// Sends one join request, to the last known leader or else to any known member.
    async fn ask(&self, leader: &mut Option<String>) -> Result<(), Status> {
        let running = self.running().ok();
        let known = leader.take().or_else(|| match &running {
            Some(running) => running.other_leader().map(|leader| leader.peer_address),
            None => self
                .lost
                .cluster()
                .map(|cluster| cluster.peer_address)
                .filter(|address| !address.is_empty()),
        });
        let known = match known {
            Some(address) => Some(address),
            None => self
                .discover_members()
                .await
                .first()
                .map(|member| member.peer_address.clone()),
        };
        let Some(address) = known else { return Ok(()) };
        let endpoint = channels::endpoint(&address, &self.tls.client())
            .map_err(|error| Status::unknown(error.to_string()))?;
        let client = PeerServiceClient::new(endpoint.connect_lazy())
            .max_decoding_message_size(channels::MESSAGE_BYTES);
        let request = JoinRequest {
            cluster_id: running
                .as_ref()
                .map(|running| running.cluster_id().to_owned())
                .unwrap_or_default(),
            member: Some(self.record()),
            ready: running.as_ref().is_some_and(|running| running.has_all()),
        };
        let asked = timeout(ANSWER, client.clone().join(request)).await;
        // An unreachable member is not worth a warning; the request is repeated.
        let answer = match asked {
            Ok(Err(status)) if status.code() == Code::Unavailable => return Ok(()),
            Ok(answer) => answer?.into_inner(),
            Err(_) => return Ok(()),
        };
        *leader = Some(
            answer
                .leader
                .as_ref()
                .map_or(address, |leader| leader.peer_address.clone()),
        );
        if answer.learner && running.is_none() {
            self.begin(&answer, client).await
        } else {
            Ok(())
        }
    }

    /// The other coordinators that answer at the endpoints of `join`, or else at the addresses that are published on S3.
    /// Each answer lists the members as that coordinator knows them.
    async fn discover_members(&self) -> Vec<v1::Member> {
        let found = self.ask_at(&self.config.join).await;
        if found.is_empty() {
            self.ask_at(&self.addresses_on_bucket().await).await
        } else {
            found
        }
    }

    async fn ask_at(&self, urls: &[String]) -> Vec<v1::Member> {
        let mut found = Vec::new();
        for url in urls {
            // A coordinator that isn't bootstrapped knows no members.
            if let Some(member) = ask_who(url, &self.tls.client()).await
                && !member.cluster_id.is_empty()
                && member.id != self.id()
            {
                found.push(member);
            }
        }
        found
    }

    /// Rediscovers the other members after all of them have changed address. While there is no leader, the endpoints of
    /// `join` or the addresses on S3 are asked for the members' addresses.
    pub async fn keep_in_touch(self: Arc<Self>) {
        let Some(running) = self.wait_until_running().await else {
            return;
        };
        let mut leadership = running.leadership();
        loop {
            if leadership
                .wait_for(|now| now.leader.is_none())
                .await
                .is_err()
            {
                return;
            }
            if timeout(
                LEADERLESS_TIMEOUT,
                leadership.wait_for(|now| now.leader.is_some()),
            )
            .await
            .is_ok()
            {
                continue;
            }
            for answer in self.discover_members().await {
                running.roster().note_answer(clock::wall_ns(), answer);
            }
        }
    }

    /// Fetches a snapshot from the leader and starts as a member from it.
    async fn begin(
        &self,
        joined: &JoinResponse,
        mut client: PeerServiceClient<Channel>,
    ) -> Result<(), Status> {
        let cluster_id = joined.cluster_id.clone();
        let request = FetchSnapshotRequest {
            cluster_id: cluster_id.clone(),
            member_id: self.id(),
        };
        let mut chunks = match client.fetch_snapshot(request).await {
            Err(status) if status.code() == Code::Unavailable => return Ok(()),
            chunks => chunks?.into_inner(),
        };
        let Some(first) = snapshot::next(&mut chunks).await? else {
            return Ok(());
        };
        let metadata = first
            .message
            .as_ref()
            .and_then(|message| message.snapshot.clone());
        let metadata = metadata
            .ok_or_else(|| Status::invalid_argument("the first chunk names no snapshot"))?;
        let failed = |failure: replication::ReplicaError| {
            self.ending.fail(&failure);
            Status::internal("the disk failed")
        };
        let mut directory = self.directory.lock().await;
        if directory.bootstrap_record().is_some() {
            return Ok(());
        }
        info!(
            cluster_id,
            index = metadata.index,
            "joining from this snapshot"
        );
        let files = Arc::new(Mutex::new(directory.snapshots().map_err(failed)?));
        match snapshot::store(Arc::clone(&files), metadata.clone(), first, chunks).await? {
            Ok(()) => {}
            // A recoverable failure, such as a damaged transfer: the snapshot is requested again.
            Err(failure) if failure.exit_code() == 1 => {
                return Err(Status::aborted(failure.to_string()));
            }
            Err(failure) => return Err(failed(failure)),
        }
        drop(files);
        directory.join(&cluster_id, &metadata).map_err(failed)?;
        self.run(&directory).map_err(|error| {
            error!(%error, "this coordinator can't start");
            self.ending.end(error.exit());
            Status::internal("this coordinator can't start")
        })
    }
}

/// The member at this URL, if it is a coordinator of the same authority.
pub async fn ask_who(url: &str, tls: &ClientTlsConfig) -> Option<v1::Member> {
    let endpoint =
        Endpoint::from_shared(url.to_owned()).and_then(|one| one.tls_config(tls.clone()));
    let mut client =
        ClusterServiceClient::new(endpoint.ok()?.connect_timeout(ANSWER).connect_lazy());
    let answer = timeout(ANSWER, client.get_member(v1::GetMemberRequest {})).await;
    Some(answer.ok()?.ok()?.into_inner())
}

impl Running {
    /// Whether this disk has a vote, as far as this member applied.
    fn votes(&self) -> bool {
        self.roster().configuration().voters.contains(&self.id())
    }

    /// Whether this member has caught up on both the state and the segments of the history.
    fn has_all(&self) -> bool {
        let status = self.replica_status();
        let history = &self.history;
        status.leader.is_some()
            && self.applied_index() + CLOSE >= status.commit_index
            && history.held() >= history.segments()
    }
}
