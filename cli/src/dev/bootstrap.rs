//! Bootstrap of the three coordinators, and checks for a leader and for workers.

use std::{fs, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use proto::v1::{
    BootstrapRequest, ClusterStatus, GetClusterStatusRequest, GetHistoryRequest, GetMemberRequest,
    ListWorkersRequest, Member, Worker, WorkerState, cluster_service_client::ClusterServiceClient,
    job_service_client::JobServiceClient, worker_service_client::WorkerServiceClient,
};
use tokio::time::timeout;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use super::{
    error::DevError,
    launch::random_hex,
    record::{COORDINATORS, Record},
    state::State,
};

/// A coordinator on this machine that takes longer than this is asked again.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The bootstrap waits for the disk and S3, and isn't repeated.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);

/// The first rules version that accepts every field of a job.
const REQUIRED_RULES: u32 = proto::skew::NEWEST_FIELD_RULES;

/// Connections to all coordinators, made as they begin to answer.
pub struct Members {
    endpoints: Vec<(String, Endpoint)>,
    channels: Vec<Option<Channel>>,
}

impl Members {
    pub fn new(state: &State, record: &Record) -> Result<Self, DevError> {
        let read = |name: &str| {
            let path = state.ca().join(name);
            fs::read(&path).map_err(DevError::file("read", path))
        };
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(read("ca.pem")?))
            .identity(Identity::from_pem(read("client.pem")?, read("client.key")?));
        let endpoint = |url: String| {
            let endpoint = Endpoint::from_shared(url)?
                .connect_timeout(CALL_TIMEOUT)
                .timeout(CALL_TIMEOUT)
                .tcp_nodelay(true);
            endpoint.tls_config(tls.clone())
        };
        let endpoints: Result<Vec<_>, tonic::transport::Error> = COORDINATORS
            .iter()
            .zip(record.endpoints())
            .map(|(name, url)| Ok((name.to_string(), endpoint(url)?)))
            .collect();
        let endpoints = endpoints
            .map_err(|error| DevError::Other(format!("the certificates can't be used: {error}")))?;
        let channels = vec![None; endpoints.len()];
        Ok(Self {
            endpoints,
            channels,
        })
    }

    /// The members as they name themselves; `None` while one of them doesn't answer.
    pub async fn members(&mut self) -> Option<Vec<Member>> {
        let calls = self.connected().await;
        if calls.len() < self.endpoints.len() {
            return None;
        }
        let answers = calls.into_iter().map(|(_, channel)| async move {
            let answer = ClusterServiceClient::new(channel)
                .get_member(GetMemberRequest {})
                .await;
            answer.ok().map(tonic::Response::into_inner)
        });
        futures::future::join_all(answers)
            .await
            .into_iter()
            .collect()
    }

    /// Tells each member who the members are. A member that was told before keeps its list.
    pub async fn bootstrap(&self, members: Vec<Member>) -> Result<(), DevError> {
        if members.iter().all(|member| !member.cluster_id.is_empty()) {
            return Ok(());
        }
        let cluster_id = match members.iter().find(|member| !member.cluster_id.is_empty()) {
            // An interrupted bootstrap reached only some members: its cluster id is used again.
            Some(told)
                if members
                    .iter()
                    .all(|member| told.members.iter().any(|known| known.id == member.id)) =>
            {
                told.cluster_id.clone()
            }
            // A member has lost its disk, and joins the others by itself.
            Some(_) => return Ok(()),
            None => random_hex(16)?,
        };
        let request = BootstrapRequest {
            cluster_id,
            members,
            single: false,
        };
        let calls = self.endpoints.iter().cloned().map(|(name, endpoint)| {
            let channel = endpoint
                .connect_timeout(BOOTSTRAP_TIMEOUT)
                .timeout(BOOTSTRAP_TIMEOUT)
                .connect_lazy();
            let request = request.clone();
            async move {
                let answer = ClusterServiceClient::new(channel).bootstrap(request).await;
                answer.map_err(|status| DevError::Bootstrap {
                    member: name,
                    message: status.message().to_owned(),
                })
            }
        });
        futures::future::try_join_all(calls).await.map(drop)
    }

    /// The cluster's status, from any coordinator that knows a leader.
    pub async fn led(&mut self) -> Option<ClusterStatus> {
        let query = |channel: Channel| async move {
            let call = ClusterServiceClient::new(channel)
                .get_cluster_status(GetClusterStatusRequest {})
                .await;
            let status = call.ok()?.into_inner();
            if status.leader.is_empty() {
                None
            } else {
                Some(status)
            }
        };
        self.first(query).await
    }

    /// Whether the grid follows the rules by which all commands work. With the data of an older release, the leader
    /// serves calls under the old rules until it has heard from all coordinators.
    pub async fn is_complete(&mut self) -> Option<()> {
        let query = |channel: Channel| async move {
            let answer = JobServiceClient::new(channel)
                .get_history(GetHistoryRequest {})
                .await
                .ok()?;
            (answer.into_inner().rules_version >= REQUIRED_RULES).then_some(())
        };
        self.first(query).await
    }

    /// The workers that have joined and take tasks.
    pub async fn workers(&mut self) -> Option<Vec<Worker>> {
        let query = |channel: Channel| async move {
            let request = ListWorkersRequest {
                page_size: 1000,
                ..Default::default()
            };
            let answer = WorkerServiceClient::new(channel)
                .list_workers(request)
                .await
                .ok()?
                .into_inner();
            let ready = answer.workers.into_iter().filter(|worker| {
                // A worker with a full disk counts as joined; it reports the problem itself.
                matches!(
                    worker.state(),
                    WorkerState::Ready
                        | WorkerState::DiskFull
                        | WorkerState::GpuFault
                        | WorkerState::Unhealthy
                )
            });
            Some(ready.collect())
        };
        self.first(query).await
    }

    /// Asks all coordinators at once; the first answer that isn't `None`.
    async fn first<T, F: Future<Output = Option<T>>>(
        &mut self,
        query: impl Fn(Channel) -> F,
    ) -> Option<T> {
        let calls: FuturesUnordered<F> = self
            .connected()
            .await
            .into_iter()
            .map(|(_, channel)| query(channel))
            .collect();
        calls.filter_map(std::future::ready).next().await
    }

    /// The coordinators that can be reached now.
    async fn connected(&mut self) -> Vec<(String, Channel)> {
        let attempts =
            self.endpoints
                .iter()
                .zip(&self.channels)
                .map(|((_, endpoint), channel)| async move {
                    match channel {
                        Some(channel) => Some(channel.clone()),
                        None => timeout(CALL_TIMEOUT, endpoint.connect()).await.ok()?.ok(),
                    }
                });
        self.channels = futures::future::join_all(attempts).await;
        let names = self.endpoints.iter().map(|(name, _)| name.clone());
        names
            .zip(&self.channels)
            .filter_map(|(name, channel)| Some((name, channel.clone()?)))
            .collect()
    }
}
