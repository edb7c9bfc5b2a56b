//! What an operator says: by file, environment and flags; each value checked at start.

mod check;
mod keys;
mod secret;
mod sources;

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use coordinator_core::folders::Patterns;
use coordinator_door::proxy::Subnet;
use scheduler::Pool;

use crate::issuing::{aws, oidc};

pub use replication::Election;
pub use secret::{Secret, SecretUrl};
pub use sources::{Task, command, load};

/// Where health is served to load balancers when nothing is said.
pub const HEALTH: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 8071);

/// The configuration of one coordinator, checked. It is logged at start, so a secret field is a [`Secret`].
#[derive(Debug, Clone)]
pub struct Config {
    /// The member's name; the common name of its certificate is the same.
    pub name: String,
    /// The folder that this member alone writes: identity, log, snapshots, history.
    pub data_dir: PathBuf,
    /// Where clients and workers are served.
    pub listen: SocketAddr,
    /// Where the other coordinators are served.
    pub peer_listen: SocketAddr,
    /// Where `/livez`, `/readyz`, `/leaderz` and `/metrics` are served.
    pub http_listen: SocketAddr,
    /// Where `/livez` and `/readyz` are served to whoever asks; absent: at [`HEALTH`], if that is free.
    pub health_listen: Option<SocketAddr>,
    /// Where the load balancers are whose header of the PROXY protocol is believed.
    pub proxy_subnets: Vec<Subnet>,
    /// The URL by which clients and workers reach this member.
    pub address: String,
    /// `host:port` by which the other members reach this one.
    pub peer_address: String,
    /// URLs of any coordinators of the grid: asked by one that begins, or that finds no other.
    pub join: Vec<String>,
    /// Names of the members that begin a new grid without a person; empty: somebody tells them.
    pub bootstrap: Vec<String>,
    /// A member that was silent for so long loses its place to another disk of its name; absent: as `election` has it.
    pub replace_after: Option<Duration>,
    /// Before a planned stop, load balancers learn of it for so long.
    pub stop_pause: Duration,
    /// The availability zone, for people.
    pub zone: String,
    /// PEM file of the grid's own certificate authority.
    pub ca: PathBuf,
    /// PEM file of this member's renewer, or of its certificate.
    pub cert: PathBuf,
    /// PEM file of its private key.
    pub key: Secret<PathBuf>,
    /// PEM file of the authority by which this member issues certificates; absent: it issues none.
    pub issuer_cert: Option<PathBuf>,
    /// PEM file of its private key.
    pub issuer_key: Option<Secret<PathBuf>>,
    /// The provider whose people the grid lets in; absent: nobody's.
    pub oidc: Option<oidc::Settings>,
    /// Whom the grid lets in by AWS; absent: nobody.
    pub aws: Option<aws::Settings>,
    /// The folders of S3 that jobs may use.
    pub folders: Patterns,
    /// The IAM role from which owners get credentials for their folders; absent: workers use their own.
    pub data_role: Option<String>,
    /// How long the certificates of issuer and renewer live.
    pub certificate_life: Duration,
    /// How soon a silent leader is replaced.
    pub election: Election,
    /// Bucket and prefix of the grid's own objects, e.g. `s3://dev/.millgrid/`. Empty: none, then logs of ended
    /// tasks can't be read.
    pub grid_prefix: String,
    /// Between two backups; absent: none are made.
    pub backup_interval: Option<Duration>,
    /// Where S3 is; absent: AWS.
    pub s3_endpoint: Option<SecretUrl>,
    /// The largest workers that could ever be launched; a job that fits none is refused. Empty: nothing is refused.
    pub pools: Vec<Pool>,
    /// Connections served at one time on each port.
    pub max_connections: usize,
    /// Starts and stops machines of pools.
    pub fleet_command: Option<String>,
    /// Applied commands between two snapshots, so that a restart is bounded.
    pub snapshot_commands: u64,
    /// Applied bytes between two snapshots.
    pub snapshot_bytes: u64,
    /// Entries of the log that are kept behind a snapshot, so that a follower that was away catches up by them.
    pub log_entries_kept: u64,
    /// Ended jobs that are to move to the history wait so long for company: few large segments are read sooner than many
    /// small ones.
    pub history_pause: Duration,
    /// Where ends of jobs and tasks are sent as events; absent: nowhere.
    pub event_bus: Option<EventBus>,
    /// The URL to which they are sent as spans; absent: none.
    pub trace_endpoint: Option<String>,
    /// The grid's name in its metrics at CloudWatch; absent: none are published.
    pub cloudwatch_grid: Option<String>,
    /// The newest rules that this member follows. Older ones than this release knows keep the way back to the release
    /// before open: the grid stays at them as long as one member does.
    pub newest_rules: u32,
    /// What is logged, e.g. `info` or `coordinator=debug`.
    pub log: String,
    /// How it is logged.
    pub log_format: LogFormat,
}

impl Config {
    /// Whether ends of jobs and tasks are sent anywhere.
    pub fn sends_ends(&self) -> bool {
        self.event_bus.is_some() || self.trace_endpoint.is_some()
    }
}

/// A bus of Amazon EventBridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventBus {
    /// Its ARN.
    pub arn: String,
    /// The region in the ARN.
    pub region: String,
    /// Where EventBridge is asked.
    pub url: String,
}

/// How the process logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// A line for people.
    Text,
    /// An object a line, for machines.
    Json,
}

/// Why a configuration isn't one. The message names the key and the way out.
#[derive(Debug, thiserror::Error)]
pub enum Invalid {
    /// A file, a variable or a flag that can't be read, an unknown or a missing key.
    #[error("{0}")]
    Unreadable(String),
    /// A value that can't be used.
    #[error("`{field}`: {problem}; {hint}")]
    Value {
        /// The key.
        field: &'static str,
        /// What is wrong.
        problem: String,
        /// The way out.
        hint: &'static str,
    },
}

#[cfg(test)]
mod tests;
