//! The first admin's connection to the grid, whichever context is selected.

use std::time::Duration;

use proto::v1::{ClusterStatus, GetClusterStatusRequest, MemberStatus};
use tokio::sync::OnceCell;

use super::{
    certificates,
    state::{self, Record, StateDirectory},
    terraform::Outputs,
};
use crate::{
    failure::Failure,
    tunnel::{Target, Tunnels},
};

/// The timeout of a call. Callers poll, so it is short.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// A coordinator has caught up when it is at most this many log entries behind.
const MAX_LAG_ENTRIES: u64 = 1_000;

/// A connection, which is made when it is first needed.
pub struct Connection {
    /// The endpoint for contexts: the public load balancer, or else the tunnel.
    pub endpoint: String,
    files: client::CertificateFiles,
    grid: OnceCell<client::Grid>,
}

/// The tunnel to a grid.
pub fn tunnel(state: &StateDirectory, record: &Record) -> Target {
    Target { region: record.settings.region.clone(), grid: state.name.clone() }
}

impl Connection {
    /// Renews the admin's certificate if that is due.
    pub fn new(state: &StateDirectory, record: &Record, outputs: &Outputs) -> Result<Self, Failure> {
        certificates::ensure_admin(state, &record.admin)?;
        let endpoint = outputs.public_endpoint.clone().unwrap_or_else(|| tunnel(state, record).to_string());
        Ok(Self { endpoint, files: certificates::admin_files(state), grid: OnceCell::new() })
    }

    /// The grid's client. Fails while no tunnel can be opened.
    pub async fn grid(&self) -> Result<&client::Grid, Failure> {
        let connect = || async {
            let endpoints = [self.endpoint.clone()];
            let resolved = tokio::task::spawn_blocking(move || Tunnels::default().resolve(&endpoints));
            let endpoints = resolved.await.expect("opening a tunnel doesn't panic")?;
            let client::CertificateFiles { ca, cert, key } = &self.files;
            let settings = client::Settings::new(endpoints, state::read(ca)?, state::read(cert)?, state::read(key)?);
            Ok::<_, Failure>(client::Grid::connect(client::Settings { timeout: CALL_TIMEOUT, ..settings })?)
        };
        self.grid.get_or_try_init(connect).await
    }

    /// The state of the coordinators.
    pub async fn status(&self) -> Result<ClusterStatus, Failure> {
        Ok(self.grid().await?.cluster().status(GetClusterStatusRequest {}).await?)
    }
}

/// The names of the voters that answer and have caught up with a leader.
pub fn healthy_voters(status: &ClusterStatus) -> Vec<&str> {
    let Some(leader) = status.members.iter().find(|member| member.name == status.leader && member.reachable) else {
        return Vec::new();
    };
    let is_healthy = |member: &&MemberStatus| {
        member.reachable && member.state == "voter" && member.applied_index + MAX_LAG_ENTRIES >= leader.commit_index
    };
    status.members.iter().filter(is_healthy).map(|member| member.name.as_str()).collect()
}
