//! The keys of a worker's configuration. [`super::check`] checks their values.

use std::{collections::BTreeMap, path::PathBuf};

use figment::{
    Figment,
    providers::{Env, Format, Serialized},
    value::Value,
};
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{DeserializeOwned, Error},
};

use super::log::LogFormat;

/// All keys, as they are written. Each is a flag, a variable and a key of the file; its comment is its help and its row
/// in `docs/reference/configuration.md`, which the tests write with `UPDATE_GOLDEN=1`.
#[derive(Debug, Default, clap::Args, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Keys {
    /// The configuration file (TOML).
    #[arg(long)]
    #[serde(skip)]
    pub config: Option<PathBuf>,
    /// The name that the certificate gives this worker; it needn't be said.
    #[arg(long)]
    pub name: Option<String>,
    /// The pool this worker belongs to; `local` by default.
    #[arg(long)]
    pub pool: Option<String>,
    /// URLs of coordinators.
    #[arg(long, value_delimiter = ',')]
    #[serde(deserialize_with = "listed")]
    pub endpoints: Option<Vec<String>>,
    /// The grid's certificate authority (PEM file).
    #[arg(long)]
    pub ca: Option<PathBuf>,
    /// This worker's certificate (PEM file).
    #[arg(long)]
    pub cert: Option<PathBuf>,
    /// The key of the certificate (PEM file).
    #[arg(long)]
    pub key: Option<PathBuf>,
    /// In place of `endpoints`, `ca`, `cert` and `key`: a token, as `millgrid token create --role worker` prints it.
    #[arg(long)]
    pub token: Option<String>,
    /// Likewise, a file with a token.
    #[arg(long)]
    pub token_file: Option<PathBuf>,
    /// `aws`, in place of `cert` and `key`: the role of this machine says who it is.
    #[arg(long)]
    pub identity: Option<Identity>,
    /// Directory of the keeper, the tasks and the caches.
    #[arg(long)]
    pub state_dir: Option<PathBuf>,
    /// Cpus for tasks; all by default.
    #[arg(long)]
    pub cpus: Option<f64>,
    /// Memory for tasks, e.g. 8G; the machine's by default.
    #[arg(long)]
    pub memory: Option<String>,
    /// Gpus for tasks; by default one for each node `/dev/nvidiaN` at the worker's start.
    #[arg(long)]
    pub gpus: Option<u32>,
    /// Directory for the tasks' scratch space; below the state directory by default.
    #[arg(long)]
    pub scratch: Option<PathBuf>,
    /// Scratch space for tasks, e.g. 100G; what is free by default.
    #[arg(long)]
    pub scratch_size: Option<String>,
    /// As whom tasks run: each as one of these users, e.g. 200000-265535, or `none`, as the worker; started by root it finds
    /// users by default
    #[arg(long)]
    pub task_users: Option<String>,
    /// Whether tasks that have users of their own run in a sandbox; `auto`, where the machine allows it, by default.
    #[arg(long)]
    pub sandbox: Option<Mode>,
    /// The same as `--sandbox off`.
    #[arg(long, conflicts_with = "sandbox")]
    #[serde(skip)]
    pub no_sandbox: bool,
    /// The network of sandboxed tasks; `no-metadata` by default.
    #[arg(long)]
    pub sandbox_network: Option<Network>,
    /// Paths that sandboxed tasks may write to besides their own, e.g. shared file systems and devices.
    #[arg(long, value_delimiter = ',')]
    #[serde(deserialize_with = "listed")]
    pub sandbox_writable: Option<Vec<String>>,
    /// Paths below `/tmp`, `/var/tmp` or `/dev/shm` that sandboxed tasks may read, and any that tasks in images may.
    #[arg(long, value_delimiter = ',')]
    #[serde(deserialize_with = "listed")]
    pub sandbox_readable: Option<Vec<String>>,
    /// Processes and threads that a sandboxed task may have; 8192 by default.
    #[arg(long)]
    pub task_processes: Option<u32>,
    /// The size of its log at which a sandboxed task is killed; 8G by default.
    #[arg(long)]
    pub task_log_size: Option<String>,
    /// Disk space for images; a third of the state directory's disk by default.
    #[arg(long)]
    pub image_store_size: Option<String>,
    /// Registries of images that have private addresses or no TLS, e.g. `https://registry.lab` or `http://10.0.0.5:5000`.
    #[arg(long, value_delimiter = ',')]
    #[serde(deserialize_with = "listed")]
    pub image_registries: Option<Vec<String>>,
    /// The log group of Amazon CloudWatch Logs that gets a copy of what tasks write; none by default.
    #[arg(long)]
    pub task_log_group: Option<String>,
    /// Servers of `https://` inputs that have private addresses, e.g. `https://data.lab`; every job may read from them.
    #[arg(long, value_delimiter = ',')]
    #[serde(deserialize_with = "listed")]
    pub input_servers: Option<Vec<String>>,
    /// Directory with a file for each secret that tasks may have as `file:NAME`; `/etc/millgrid/secrets` by default.
    #[arg(long)]
    pub secrets_dir: Option<PathBuf>,
    /// For people and for constraints.
    #[arg(skip)]
    #[serde(skip_serializing)]
    pub labels: BTreeMap<String, String>,
    /// URL of an S3 service other than AWS.
    #[arg(long)]
    pub s3_endpoint: Option<String>,
    /// Region of the buckets.
    #[arg(long)]
    pub s3_region: Option<String>,
    /// Whether tasks get this worker's own credentials for `s3_endpoint`, and with them everybody's data; false by default.
    #[arg(long)]
    pub s3_share_credentials: Option<bool>,
    /// Format of the log on stderr; text by default.
    #[arg(long)]
    pub log: Option<LogFormat>,
}

impl Keys {
    /// The keys of all sources: these flags win over the environment (`MILLGRID_WORKER_<KEY>`), which wins over `file`,
    /// a text in TOML.
    pub fn merged(&self, file: Option<&str>) -> Result<Self, Unreadable> {
        let unreadable = |error: figment::Error| Unreadable(error.to_string());
        let sources = file.map(Toml::string).map(Figment::from).unwrap_or_default();
        let mut given = Value::serialize(self).map_err(unreadable)?.into_dict().unwrap_or_default();
        given.retain(|_, value| value.to_empty().is_none());
        let sources = sources.merge(Env::prefixed("MILLGRID_WORKER_")).merge(Serialized::defaults(given));
        let mut written: Self = sources.extract().map_err(unreadable)?;
        if self.no_sandbox {
            written.sandbox = Some(Mode::Off);
        }
        Ok(written)
    }
}

/// The proof of identity of a worker that has no certificate yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Identity {
    /// The role of the instance, by its signature for AWS STS.
    Aws,
}

/// Whether tasks run in a sandbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Where the machine allows it.
    #[default]
    Auto,
    /// The worker doesn't start without.
    Required,
    /// Never.
    Off,
}

/// The network of a sandbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Network {
    /// The machine's, without the addresses that hand out its credentials.
    NoMetadata,
    /// The machine's.
    Shared,
    /// A loopback interface of its own, and nothing else.
    None,
}

/// The version of TOML that the other programs read; figment's own is an older one.
struct Toml;

impl Format for Toml {
    type Error = toml::de::Error;

    const NAME: &'static str = "TOML";

    fn from_str<T: DeserializeOwned>(text: &str) -> Result<T, Self::Error> {
        toml::from_str(text)
    }
}

/// A list, or as in a variable one text with commas.
fn listed<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<String>>, D::Error> {
    let written = Option::<ListOrText>::deserialize(deserializer);
    Ok(written.map_err(|_| D::Error::custom("a list, or texts with commas in between"))?.map(|written| match written {
        ListOrText::List(list) => list,
        ListOrText::Text(text) => text.split(',').map(|one| one.trim().to_owned()).collect(),
    }))
}

/// A file, a variable or a flag that can't be read, or an unknown or missing key. The message names it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unreadable(String);

/// A list as a file may give it, or one text with commas, as a variable must.
#[derive(serde::Deserialize)]
#[serde(untagged, expecting = "a text with commas, or a list of texts")]
enum ListOrText {
    List(Vec<String>),
    Text(String),
}
