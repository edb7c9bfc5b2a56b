//! The keys of a coordinator's configuration.
//!
//! A new key is a field here, and a field of [`super::Config`] and a line in [`super::check`]. The tests of this
//! crate write its row in `docs/reference/configuration.md` with `UPDATE_GOLDEN=1`.

mod sources;

use std::{collections::BTreeMap, path::PathBuf};

use clap::{Parser, Subcommand};
use serde::{Deserialize, Serialize};

pub use self::sources::{Task, missing, read};

/// The command line.
#[derive(Parser)]
#[command(
    name = "millgrid-coordinator",
    version,
    about = "A coordinator process: network, disk and clock around its core",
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
    /// Begin a new grid with the state of a backup, on an empty data directory
    Restore {
        /// s3://BUCKET/PREFIX/backups/ID as `millgrid cluster backup ls` names it, or `latest` in place of ID, or alone
        #[arg(long, value_name = "BACKUP")]
        from: String,
        #[command(flatten)]
        keys: Keys,
    },
    /// Begin a new grid with what is on this coordinator's disk, when the majority of the others is gone for good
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
#[command(name = "millgrid-coordinator", version, about, max_term_width = 110)]
pub struct Keys {
    /// TOML file with the keys below, written with `_`; also [[pool]] and [[aws_role]].
    #[arg(long, value_name = "FILE", env = "MILLGRID_COORDINATOR_CONFIG")]
    #[serde(skip)]
    pub config: Option<PathBuf>,
    /// The member's name, the common name of its certificate.
    #[arg(long)]
    pub name: Option<String>,
    /// The folder for identity, log, snapshots and history; one per member.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Where clients and workers are served.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7070")]
    pub listen: String,
    /// Where the other coordinators are served.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7170")]
    pub peer_listen: String,
    /// Where health and metrics are served.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:8070")]
    pub http_listen: String,
    /// Where load balancers ask for /livez and /readyz, over plain HTTP and without a certificate [default: 0.0.0.0:8071].
    #[arg(long, value_name = "IP:PORT")]
    pub health_listen: Option<String>,
    /// Subnets of load balancers, which may name the caller by the PROXY protocol, version 2; nobody else is believed.
    #[arg(long, value_name = "CIDR,...")]
    #[serde(deserialize_with = "millgrid_config::list::joined")]
    pub proxy_subnets: Option<String>,
    /// The URL by which clients and workers reach this member.
    #[arg(long, value_name = "URL")]
    pub address: Option<String>,
    /// By which the other members reach this one.
    #[arg(long, value_name = "HOST:PORT")]
    pub peer_address: Option<String>,
    /// Any coordinators of the grid, or their load balancer: asked by one that begins, or that finds no other.
    #[arg(long, value_name = "URL,...")]
    #[serde(deserialize_with = "millgrid_config::list::joined")]
    pub join: Option<String>,
    /// Names of the coordinators that begin a new grid together, once, without a command; `grid_prefix` has to be set.
    #[arg(long, value_name = "NAME,...")]
    #[serde(deserialize_with = "millgrid_config::list::joined")]
    pub bootstrap: Option<String>,
    /// A coordinator that was silent for so long loses its place to another disk of its name [default: 30s, or 2s if `fast`].
    #[arg(long, value_name = "TIME")]
    pub replace_after: Option<String>,
    /// A planned stop: /readyz fails for so long before another coordinator leads [default: 10s, or 250ms if `fast`].
    #[arg(long, value_name = "TIME")]
    pub stop_pause: Option<String>,
    /// The availability zone, for people.
    #[arg(long)]
    pub zone: Option<String>,
    /// PEM file of the certificate authority.
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// PEM file of this member's renewer, by which it signs its own certificates; or of one certificate.
    #[arg(long, value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// PEM file of its private key.
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// PEM file of the authority by which this member issues certificates to clients and workers, as issue-cert --role issuer
    /// makes it; without it, it issues none.
    #[arg(long, value_name = "FILE")]
    pub issuer_cert: Option<PathBuf>,
    /// PEM file of its private key.
    #[arg(long, value_name = "FILE")]
    pub issuer_key: Option<PathBuf>,
    /// How long the certificates of issuer and renewer live, at most 7 days; whoever has one renews it in time.
    #[arg(long, value_name = "TIME", default_value = "12h")]
    pub certificate_life: String,
    /// The provider of identities (OpenID Connect) whose people come in: the issuer's URL, exactly as its tokens have it.
    #[arg(long, value_name = "URL")]
    pub oidc_issuer: Option<String>,
    /// A short name for it, in front of the names of its people: oidc:ALIAS/SUBJECT.
    #[arg(long, value_name = "ALIAS", default_value = "sso")]
    pub oidc_alias: String,
    /// As whom `millgrid login` asks it: a public client that may redirect to http://127.0.0.1 at any port.
    #[arg(long, value_name = "ID")]
    pub oidc_client_id: Option<String>,
    /// The audience of CI's tokens, which have no nonce: a name that is this grid's alone; without it they are refused.
    #[arg(long, value_name = "NAME")]
    pub oidc_audience: Option<String>,
    /// The claim that has the groups.
    #[arg(long, value_name = "CLAIM", default_value = "groups")]
    pub oidc_groups_claim: String,
    /// What its tokens may be signed with.
    #[arg(long, value_name = "NAME,...", default_value = "RS256,ES256")]
    pub oidc_algorithms: String,
    /// The region whose AWS STS says who callers are; without it nobody comes in by AWS.
    #[arg(long, value_name = "REGION")]
    pub aws_region: Option<String>,
    /// URL of AWS STS, where it isn't the region's own: a VPC endpoint.
    #[arg(long, value_name = "URL")]
    pub aws_sts_endpoint: Option<String>,
    /// Accounts whose roles and users come in as clients, beside the workers of [[aws_role]].
    #[arg(long, value_name = "ACCOUNT,...")]
    #[serde(deserialize_with = "millgrid_config::list::joined")]
    pub aws_accounts: Option<String>,
    /// Roles whose instances are workers.
    #[arg(skip)]
    #[serde(skip_serializing)]
    pub aws_role: Vec<AwsRole>,
    /// Folders that jobs may read; with this or `data_write`, they reach no others.
    #[arg(long, value_name = "URL,...")]
    #[serde(deserialize_with = "millgrid_config::list::joined")]
    pub data_read: Option<String>,
    /// Folders that jobs may read and write, e.g. s3://lab/home/{owner}/,s3://lab/teams/{queue}/
    #[arg(long, value_name = "URL,...")]
    #[serde(deserialize_with = "millgrid_config::list::joined")]
    pub data_write: Option<String>,
    /// The IAM role from which each owner gets credentials for these folders; without it, workers use their own.
    #[arg(long, value_name = "ARN")]
    pub data_role: Option<String>,
    /// `default` (1 to 2 s) or `fast` (0.5 to 1 s).
    #[arg(long, default_value = "default")]
    pub election: String,
    /// Bucket and prefix of the grid's own objects, e.g. s3://bucket/.millgrid/
    #[arg(long, value_name = "URL")]
    pub grid_prefix: Option<String>,
    /// A backup below `grid_prefix` so often, if something changed; or `none`.
    #[arg(long, value_name = "TIME", default_value = "5m")]
    pub backup_interval: String,
    /// Where S3 is, if it isn't AWS.
    #[arg(long, value_name = "URL")]
    pub s3_endpoint: Option<String>,
    /// The largest workers that could ever be launched.
    #[arg(skip)]
    #[serde(skip_serializing)]
    pub pool: Vec<LargestWorker>,
    /// Starts and stops the machines of pools: a shell command, called with `start POOL MACHINE` or `stop POOL MACHINE`.
    #[arg(long, value_name = "COMMAND")]
    pub fleet_command: Option<String>,
    /// Connections served at one time on each port.
    #[arg(long, value_name = "N", default_value = "20000")]
    pub max_connections: usize,
    /// Applied commands between two snapshots.
    #[arg(long, value_name = "N", default_value = "500000")]
    pub snapshot_commands: u64,
    /// Applied mebibytes between two snapshots.
    #[arg(long, value_name = "MIB", default_value = "64")]
    pub snapshot_mib: u64,
    /// Entries of the log kept behind a snapshot, for followers that were away.
    #[arg(long, value_name = "N", default_value = "50000")]
    pub log_entries_kept: u64,
    /// Ended jobs that are to move to the history wait so long for company.
    #[arg(long, value_name = "TIME", default_value = "60s")]
    pub history_pause: String,
    /// The bus of Amazon EventBridge that gets an event when a job ends; the same on every coordinator.
    #[arg(long, value_name = "ARN")]
    pub event_bus: Option<String>,
    /// URL of EventBridge, where it isn't the region's own: a VPC endpoint.
    #[arg(long, value_name = "URL")]
    pub event_endpoint: Option<String>,
    /// The OpenTelemetry collector that gets a trace of each job, e.g. http://127.0.0.1:4318/v1/traces
    #[arg(long, value_name = "URL")]
    pub trace_endpoint: Option<String>,
    /// Publish metrics for alarms to Amazon CloudWatch, with this name as their dimension `Grid`.
    #[arg(long, value_name = "NAME")]
    pub cloudwatch_grid: Option<String>,
    /// Stay at these rules, so that the release before can still take over [default: the newest].
    #[arg(long, value_name = "N")]
    pub newest_rules: Option<u32>,
    /// What is logged, e.g. info or coordinator=debug.
    #[arg(long, value_name = "FILTER", default_value = "info")]
    pub log: String,
    /// `text` or `json`.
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
