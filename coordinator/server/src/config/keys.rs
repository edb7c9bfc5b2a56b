//! The keys of a coordinator's configuration.
//!
//! A new key is a field here, and a field of [`super::Config`] and a line in `super::check`. The tests of this
//! crate write its row in `docs/reference/configuration.md` with `UPDATE_GOLDEN=1`.

mod sources;

use std::{collections::BTreeMap, path::PathBuf};

use clap::{Parser, Subcommand};
use millgrid_config::release;
use serde::{Deserialize, Serialize};

use super::providers::OidcProvider;

pub use self::sources::{Task, missing, read};

/// The command line.
#[derive(Parser)]
#[command(
    name = "millgrid-coordinator",
    version = release::name(),
    about = "Run a Millgrid coordinator, which replicates the grid's state and schedules its tasks",
    max_term_width = 110,
    args_conflicts_with_subcommands = true,
    disable_help_subcommand = true
)]
struct Line {
    #[command(flatten)]
    keys: Keys,
    #[command(subcommand)]
    verb: Option<Verb>,
}

/// What is done once, in place of serving.
#[derive(Subcommand)]
enum Verb {
    /// Create a new cluster from a backup, in an empty data directory
    Restore {
        /// A URL from `millgrid cluster backup ls`, s3://BUCKET/PREFIX/backups/latest, or `latest` for `grid_prefix`
        #[arg(long, value_name = "BACKUP")]
        from: String,
        #[command(flatten)]
        keys: Keys,
    },
    /// Create a new cluster from this coordinator's disk, after a quorum of disks is lost for good
    Recover {
        /// Recover even if a backup has writes that this disk lacks, or the backups can't be listed
        #[arg(long)]
        ignore_newer_backup: bool,
        #[command(flatten)]
        keys: Keys,
    },
}

/// All keys, as they are written. Each is a flag, a variable and a key of the file; its comment is its help.
#[derive(Parser, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[command(name = "millgrid-coordinator", version = release::name(), about, max_term_width = 110)]
pub struct Keys {
    /// TOML file with the keys below, written with `_`; also `[[pool]]`, `[[aws_role]]` and `[[oidc_provider]]`.
    #[arg(long, value_name = "FILE", env = "MILLGRID_COORDINATOR_CONFIG")]
    #[serde(skip)]
    pub config: Option<PathBuf>,
    /// The member's name, the common name of its certificate.
    #[arg(long)]
    pub name: Option<String>,
    /// The directory for identity, log, snapshots and history; one per member.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Listen address for clients and workers.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7070")]
    pub listen: String,
    /// Listen address for the other coordinators.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7170")]
    pub peer_listen: String,
    /// Listen address for health checks and metrics, with mTLS.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:8070")]
    pub http_listen: String,
    /// Listen address for load balancers' /livez and /readyz checks, over plain HTTP [default: 0.0.0.0:8071].
    #[arg(long, value_name = "IP:PORT")]
    pub health_listen: Option<String>,
    /// Subnets of the load balancers whose PROXY protocol v2 headers are trusted.
    #[arg(long, value_name = "CIDR,...")]
    #[serde(deserialize_with = "millgrid_config::list::joined")]
    pub proxy_subnets: Option<String>,
    /// The URL by which clients and workers reach this member.
    #[arg(long, value_name = "URL")]
    pub address: Option<String>,
    /// The address at which the other members reach this one.
    #[arg(long, value_name = "HOST:PORT")]
    pub peer_address: Option<String>,
    /// Other coordinators, or their load balancer; used to join the grid and to find members that have moved.
    #[arg(long, value_name = "URL,...")]
    #[serde(deserialize_with = "millgrid_config::list::joined")]
    pub join: Option<String>,
    /// Names of the coordinators that bootstrap a new grid automatically; requires `grid_prefix`.
    #[arg(long, value_name = "NAME,...")]
    #[serde(deserialize_with = "millgrid_config::list::joined")]
    pub bootstrap: Option<String>,
    /// Time after which a new disk of the same name can replace a silent coordinator [default: 30s, or 2s if `fast`].
    #[arg(long, value_name = "TIME")]
    pub replace_after: Option<String>,
    /// Time for which /readyz fails on SIGTERM before leadership is transferred [default: 10s, or 250ms if `fast`].
    #[arg(long, value_name = "TIME")]
    pub stop_pause: Option<String>,
    /// The availability zone, for display.
    #[arg(long)]
    pub zone: Option<String>,
    /// PEM file of the certificate authority.
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// PEM file of this member's renewer, which signs its short-lived certificates, or of a plain certificate.
    #[arg(long, value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// PEM file of its private key.
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// PEM file of the intermediate CA (issue-cert --role issuer) that signs certificates for clients and workers.
    /// Without it, this member issues none.
    #[arg(long, value_name = "FILE")]
    pub issuer_cert: Option<PathBuf>,
    /// PEM file of its private key.
    #[arg(long, value_name = "FILE")]
    pub issuer_key: Option<PathBuf>,
    /// Lifetime of the certificates that the issuer and renewer sign, at most 7 days; they are renewed automatically.
    #[arg(long, value_name = "TIME", default_value = "12h")]
    pub certificate_life: String,
    /// Issuer URL of the OpenID Connect provider for logins, exactly as it appears in its tokens.
    #[arg(long, value_name = "URL")]
    pub oidc_issuer: Option<String>,
    /// Short name of the provider, used in user names: oidc:ALIAS/SUBJECT.
    #[arg(long, value_name = "ALIAS", default_value = "sso")]
    pub oidc_alias: String,
    /// Client id for `millgrid login`: a native app that may redirect to http://127.0.0.1:PORT/callback.
    #[arg(long, value_name = "ID")]
    pub oidc_client_id: Option<String>,
    /// Secret of that client, if the provider requires one of native apps, as Google does. Any caller can read it.
    #[arg(long, value_name = "TEXT")]
    pub oidc_client_secret: Option<String>,
    /// Ports registered for the redirect, if the provider needs fixed ones, as Okta does [default: any free port].
    #[arg(long, value_name = "PORT,...")]
    #[serde(deserialize_with = "super::providers::ports")]
    pub oidc_redirect_ports: Option<String>,
    /// Audience of CI tokens, which have no nonce; unique to this grid. Without it they are refused.
    #[arg(long, value_name = "NAME")]
    pub oidc_audience: Option<String>,
    /// The claim that lists a user's groups.
    #[arg(long, value_name = "CLAIM", default_value = "groups")]
    pub oidc_groups_claim: String,
    /// Signature algorithms allowed for ID tokens.
    #[arg(long, value_name = "NAME,...", default_value = "RS256,ES256")]
    pub oidc_algorithms: String,
    /// Further OpenID Connect providers.
    #[arg(skip)]
    #[serde(skip_serializing)]
    pub oidc_provider: Vec<OidcProvider>,
    /// Region of the AWS STS endpoint that verifies callers. Without it, AWS authentication is off.
    #[arg(long, value_name = "REGION")]
    pub aws_region: Option<String>,
    /// URL of AWS STS, such as a VPC endpoint, instead of the regional one.
    #[arg(long, value_name = "URL")]
    pub aws_sts_endpoint: Option<String>,
    /// AWS accounts whose roles and users may log in as clients; workers use `[[aws_role]]`.
    #[arg(long, value_name = "ACCOUNT,...")]
    #[serde(deserialize_with = "millgrid_config::list::joined")]
    pub aws_accounts: Option<String>,
    /// Roles whose instances are workers.
    #[arg(skip)]
    #[serde(skip_serializing)]
    pub aws_role: Vec<AwsRole>,
    /// S3 prefixes that jobs may read. If this or `data_write` is set, all others are denied.
    #[arg(long, value_name = "URL,...")]
    #[serde(deserialize_with = "millgrid_config::list::joined")]
    pub data_read: Option<String>,
    /// S3 prefixes that jobs may read and write, e.g. s3://lab/home/{owner}/,s3://lab/teams/{queue}/
    #[arg(long, value_name = "URL,...")]
    #[serde(deserialize_with = "millgrid_config::list::joined")]
    pub data_write: Option<String>,
    /// The IAM role from which each owner gets credentials for these prefixes; without it, workers use their own.
    #[arg(long, value_name = "ARN")]
    pub data_role: Option<String>,
    /// Election timeout: `default` (1 to 2 s) or `fast` (0.5 to 1 s).
    #[arg(long, default_value = "default")]
    pub election: String,
    /// Bucket and prefix of the grid's own objects, e.g. s3://bucket/.millgrid/
    #[arg(long, value_name = "URL")]
    pub grid_prefix: Option<String>,
    /// GiB of directories and large files (`--ship`, `--in`) that each owner may have stored under `grid_prefix`.
    #[arg(long, value_name = "GIB", default_value = "256")]
    pub archive_quota_gib: u64,
    /// GiB of results (`--out` without a destination) that each owner may have under `grid_prefix`. The files of failed
    /// attempts, and the results of Python calls, may each take as much again.
    #[arg(long, value_name = "GIB", default_value = "100")]
    pub result_quota_gib: u64,
    /// Days for which results under `grid_prefix` are kept, and in any case until their job has moved to the history
    /// and no unfinished job or schedule reads them.
    #[arg(long, value_name = "DAYS", default_value = "30")]
    pub result_days: u32,
    /// Interval between backups under `grid_prefix`, made only if something changed; or `none`.
    #[arg(long, value_name = "TIME", default_value = "5m")]
    pub backup_interval: String,
    /// URL of an S3-compatible service, instead of AWS.
    #[arg(long, value_name = "URL")]
    pub s3_endpoint: Option<String>,
    /// The largest workers that could ever be launched.
    #[arg(skip)]
    #[serde(skip_serializing)]
    pub pool: Vec<LargestWorker>,
    /// Starts and stops the machines of pools: a shell command, called with `start POOL MACHINE` or `stop POOL MACHINE`.
    #[arg(long, value_name = "COMMAND")]
    pub fleet_command: Option<String>,
    /// The most machines in one call of `fleet_command`, 1 to 100; by default 1, and 100 for `millgrid-machine fleet`.
    #[arg(long, value_name = "N")]
    pub fleet_batch: Option<usize>,
    /// A path in Parameter Store with one declaration for each pool, such as `ssm:/lab/pools`, which needs `aws_region`; or
    /// a directory with a `NAME.json` for each, such as `file:/etc/millgrid/pools`.
    #[arg(long, value_name = "SOURCE")]
    pub declared_pools: Option<String>,
    /// Connections served at one time on each port.
    #[arg(long, value_name = "N", default_value = "20000")]
    pub max_connections: usize,
    /// Memory that this coordinator may use, in mebibytes [default: that of its machine or cgroup].
    #[arg(long, value_name = "MIB")]
    pub memory_mib: Option<u64>,
    /// Applied commands between two snapshots.
    #[arg(long, value_name = "N", default_value = "500000")]
    pub snapshot_commands: u64,
    /// Applied mebibytes between two snapshots.
    #[arg(long, value_name = "MIB", default_value = "64")]
    pub snapshot_mib: u64,
    /// Entries of the log kept behind a snapshot, for followers that were away.
    #[arg(long, value_name = "N", default_value = "50000")]
    pub log_entries_kept: u64,
    /// Delay for batching ended jobs before they move to the history.
    #[arg(long, value_name = "TIME", default_value = "60s")]
    pub history_pause: String,
    /// The bus of Amazon EventBridge that gets an event when a job ends; the same on every coordinator.
    #[arg(long, value_name = "ARN")]
    pub event_bus: Option<String>,
    /// URL of EventBridge, such as a VPC endpoint, instead of the regional one.
    #[arg(long, value_name = "URL")]
    pub event_endpoint: Option<String>,
    /// The OpenTelemetry collector that gets a trace of each job, e.g. http://127.0.0.1:4318/v1/traces
    #[arg(long, value_name = "URL")]
    pub trace_endpoint: Option<String>,
    /// The PostgreSQL database that gets a row for each finished job, as postgres://USER@HOST/DATABASE; the same on every
    /// coordinator.
    #[arg(long, value_name = "URL")]
    pub accounting: Option<String>,
    /// The secret with that user's password: `ssm:/PATH`, `file:/PATH`, or `file:NAME` in `secrets_dir`.
    #[arg(long, value_name = "SOURCE")]
    pub accounting_password: Option<String>,
    /// PEM file of the CAs that the database's certificate is verified against [default: those of the machine].
    #[arg(long, value_name = "FILE")]
    pub accounting_ca: Option<PathBuf>,
    /// The grid's name in the accounting tables.
    #[arg(long, value_name = "NAME", default_value = "default")]
    pub accounting_grid: String,
    /// Whether each finished task gets a row too [default: false].
    #[arg(long, value_name = "BOOL")]
    pub accounting_tasks: Option<bool>,
    /// Servers of webhooks that have private addresses or no TLS, e.g. `https://chat.lab`.
    #[arg(long, value_name = "URL,...", value_delimiter = ',')]
    #[serde(deserialize_with = "millgrid_config::list::items")]
    pub webhook_servers: Option<Vec<String>>,
    /// The HTTP proxy for webhooks, to which `HTTPS_PROXY` doesn't apply.
    #[arg(long, value_name = "URL")]
    pub webhook_proxy: Option<String>,
    /// The directory of the `file:NAME` secrets of webhooks and accounting.
    #[arg(long, value_name = "DIR", default_value = "/etc/millgrid/secrets")]
    pub secrets_dir: PathBuf,
    /// Publish metrics for alarms to Amazon CloudWatch, with this name as their dimension `Grid`.
    #[arg(long, value_name = "NAME")]
    pub cloudwatch_grid: Option<String>,
    /// Stay at this rules version, so that a downgrade remains possible [default: the newest].
    #[arg(long, value_name = "N")]
    pub newest_rules: Option<u32>,
    /// After exit code 75: from this log index on, drop a command that panics, or set the job at fault aside. Set it on
    /// every coordinator.
    #[arg(long, value_name = "INDEX")]
    pub skip_panics_from: Option<u64>,
    /// Log filter, e.g. info or coordinator=debug.
    #[arg(long, value_name = "FILTER", default_value = "info")]
    pub log: String,
    /// Log format: `text` or `json`.
    #[arg(long, default_value = "text")]
    pub log_format: String,
}

/// A role that makes an instance a worker.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AwsRole {
    /// The role's ARN, e.g. `arn:aws:iam::123456789012:role/millgrid/worker`. Its trust policy may allow
    /// `ec2.amazonaws.com` alone to assume it: anyone else would choose the session's name, which is the worker's.
    pub arn: String,
    /// The pool that these workers join.
    pub pool: String,
    /// The labels that these workers get.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
}

/// The largest worker that a pool could ever have.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LargestWorker {
    pub name: String,
    pub cpu_milli: u64,
    #[serde(default)]
    pub memory_mib: u64,
    #[serde(default)]
    pub gpus: u32,
    #[serde(default)]
    pub scratch_gib: u64,
}
