//! The coordinator's configuration: its keys, the checks of their values, and the checked result.

mod accounting;
mod check;
pub mod keys;
mod logged;
mod providers;
mod webhooks;

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use coordinator_auth::proxy::Subnet;
use coordinator_core::folders::Patterns;
use millgrid_http::download::Downloader;
use scheduler::Pool;

use crate::auth::issuing::{aws, oidc};

pub use accounting::Accounting;
pub use check::load;
pub use logged::{Secret, SecretUrl};
pub use millgrid_config::log::LogFormat;
pub use replication::Election;

/// The default address for load balancers' health checks.
pub const HEALTH: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 8071);

/// The configuration of one coordinator, checked. It is logged at start, so a secret field is a [`Secret`].
#[derive(Debug, Clone)]
pub struct Config {
    /// The member's name; the common name of its certificate is the same.
    pub name: String,
    /// The folder that this member alone writes: identity, log, snapshots, history.
    pub data_dir: PathBuf,
    /// The listen address for clients and workers.
    pub listen: SocketAddr,
    /// The listen address for the other coordinators.
    pub peer_listen: SocketAddr,
    /// The listen address for `/livez`, `/readyz`, `/leaderz` and `/metrics`.
    pub http_listen: SocketAddr,
    /// The listen address for unauthenticated `/livez` and `/readyz`; absent: at [`HEALTH`], if that is free.
    pub health_listen: Option<SocketAddr>,
    /// The subnets of the load balancers whose PROXY protocol headers are trusted.
    pub proxy_subnets: Vec<Subnet>,
    /// The URL by which clients and workers reach this member.
    pub address: String,
    /// `host:port` by which the other members reach this one.
    pub peer_address: String,
    /// URLs of any coordinators of the grid, asked by a member that is new or can't reach the others.
    pub join: Vec<String>,
    /// Names of the members that bootstrap a new grid automatically; empty: an operator bootstraps it.
    pub bootstrap: Vec<String>,
    /// A member that was silent for so long loses its place to another disk of its name; absent: as `election` has it.
    pub replace_after: Option<Duration>,
    /// The time for which readiness fails before a planned stop, so that load balancers notice.
    pub stop_pause: Duration,
    /// The availability zone, for people.
    pub zone: String,
    /// PEM file of the grid's own certificate authority.
    pub ca: PathBuf,
    /// PEM file of this member's renewer, or of its certificate.
    pub cert: PathBuf,
    /// PEM file of the private key of `cert`.
    pub key: Secret<PathBuf>,
    /// PEM file of the authority by which this member issues certificates; absent: it issues none.
    pub issuer_cert: Option<PathBuf>,
    /// PEM file of the private key of `issuer_cert`.
    pub issuer_key: Secret<Option<PathBuf>>,
    /// The OpenID Connect providers whose users are admitted, the default one first.
    pub oidc: Vec<oidc::Trusted>,
    /// The AWS roles and accounts that are admitted; absent: no logins by AWS.
    pub aws: Option<aws::Settings>,
    /// The folders of S3 that jobs may use.
    pub folders: Patterns,
    /// The IAM role from which owners get credentials for their folders; absent: workers use their own.
    pub data_role: Option<String>,
    /// The lifetime of the certificates that issuer and renewer sign.
    pub certificate_life: Duration,
    /// The election profile, which decides how soon a silent leader is replaced.
    pub election: Election,
    /// Bucket and prefix of the grid's own objects, e.g. `s3://dev/.millgrid/`. Empty: none, then logs of ended
    /// tasks can't be read.
    pub grid_prefix: String,
    /// The GiB of archives that each owner may have.
    pub archive_quota_gib: u64,
    /// The GiB of results that each owner may have.
    pub result_quota_gib: u64,
    /// The days for which results are kept at least.
    pub result_days: u32,
    /// Interval between backups; absent: none are made.
    pub backup_interval: Option<Duration>,
    /// The S3 endpoint; absent: AWS.
    pub s3_endpoint: Option<SecretUrl>,
    /// The largest workers that could ever be launched; a job that fits none is refused. Empty: nothing is refused.
    pub pools: Vec<Pool>,
    /// The shell command that starts and stops machines of pools.
    pub fleet_command: Option<String>,
    /// The most machines in one call of that command, if configured.
    pub fleet_batch: Option<usize>,
    /// The path in Parameter Store below which pools are declared, which implies [`Self::aws`], or `file:DIRECTORY`.
    pub declared_pools: Option<String>,
    /// Connections served at one time on each port.
    pub max_connections: usize,
    /// Applied commands between two snapshots, so that a restart is bounded.
    pub snapshot_commands: u64,
    /// Applied bytes between two snapshots.
    pub snapshot_bytes: u64,
    /// Entries of the log that are kept behind a snapshot, so that a follower that was away catches up by them.
    pub log_entries_kept: u64,
    /// The delay for batching ended jobs before they move to the history: a few large segments are read faster than
    /// many small ones.
    pub history_pause: Duration,
    /// The memory that this coordinator may use.
    pub memory_bytes: u64,
    /// The bus that receives ends of jobs and tasks as events; absent: none.
    pub event_bus: Option<EventBus>,
    /// The URL to which ends of jobs and tasks are sent as spans; absent: none.
    pub trace_endpoint: Option<String>,
    /// The database that receives finished jobs; absent: none.
    pub accounting: Option<Accounting>,
    /// The client that calls jobs' webhooks.
    pub webhook_client: Downloader,
    /// The directory of `file:NAME` secrets.
    pub secrets_dir: PathBuf,
    /// The grid's name in its metrics at CloudWatch; absent: none are published.
    pub cloudwatch_grid: Option<String>,
    /// The newest rules version that this member follows. A version below the release's newest keeps a downgrade
    /// possible: the grid stays at that version as long as one member does.
    pub newest_rules: u32,
    /// The log index from which panics of the rules are skipped; absent: a panic ends the process.
    pub skip_panics_from: Option<u64>,
    /// The log filter, e.g. `info` or `coordinator=debug`.
    pub log: String,
    /// The format of the process's log.
    pub log_format: LogFormat,
}

impl Config {
    /// Whether ends of jobs and tasks are sent as events or spans.
    pub fn sends_ends(&self) -> bool {
        self.event_bus.is_some() || self.trace_endpoint.is_some()
    }
}

/// A bus of Amazon EventBridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventBus {
    /// The bus's ARN.
    pub arn: String,
    /// The region in the ARN.
    pub region: String,
    /// The EventBridge endpoint; absent: the AWS SDK finds it.
    pub endpoint: Option<String>,
}

/// An invalid configuration. The message names the key and the way out.
#[derive(Debug, thiserror::Error)]
pub enum InvalidConfigError {
    /// An unknown key, or a value of the wrong type.
    #[error(transparent)]
    Source(#[from] millgrid_config::ConfigError),
    /// A file that can't be read, or a missing key.
    #[error("{0}")]
    Unreadable(String),
    /// A value that can't be used.
    #[error("invalid `{field}`: {problem}; {hint}")]
    Value {
        /// The key.
        field: &'static str,
        /// The problem with the value.
        problem: String,
        /// A hint on how to correct the value.
        hint: &'static str,
    },
    /// An authentication setting that can't be used.
    #[error("invalid `{key}`: {problem}")]
    Authentication {
        /// The key.
        key: String,
        /// The problem with the value, and how to correct it.
        problem: String,
    },
    /// An invalid value, with the line, variable or flag that sets it.
    #[error("{0}: {1}")]
    At(millgrid_config::Origin, Box<InvalidConfigError>),
}
