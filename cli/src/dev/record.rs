use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{ports::Ports, process::ProcessId};

/// The names of the coordinators.
pub const COORDINATORS: [&str; 3] = ["c1", "c2", "c3"];
/// The name of the S3 endpoint.
pub const S3: &str = "s3";

/// A grid's configuration and its current processes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The ports stay fixed, because bootstrapped members reach one another by them.
    pub ports: Ports,
    pub workers: u32,
    pub worker_cpus: u32,
    /// The GPUs of the first worker.
    #[serde(default)]
    pub gpus: u32,
    /// Whether tasks have users of their own.
    #[serde(default)]
    pub sandbox: bool,
    /// The workers' `mounts`.
    #[serde(default)]
    pub mounts: Vec<String>,
    /// Workers that pools have now.
    #[serde(default)]
    pub machines: BTreeSet<String>,
    /// The maximum number of machines in all pools.
    #[serde(default)]
    pub most_machines: u32,
    /// The boot time of a pool's machine.
    #[serde(default)]
    pub boot_ms: u64,
    /// Whether the folder is removed when the grid is stopped.
    pub ephemeral: bool,
    /// Whether the whole grid was stopped, and no process was started since.
    #[serde(default)]
    pub stopped: bool,
    /// The program in the foreground, if the grid was started with one.
    pub foreground: Option<ProcessId>,
    /// The processes that `dev` started, alive or not. Keepers are not here: their workers start them.
    pub processes: BTreeMap<String, ProcessId>,
}

/// The kind of a grid's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Coordinator,
    Worker,
    Keeper,
    S3,
}

/// A process of the grid, by its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub name: String,
    pub kind: Kind,
}

impl Record {
    /// Every process that the grid should have, in the order in which they are shown.
    pub fn members(&self) -> Vec<Member> {
        let member = |name: &str, kind| Member {
            name: name.to_owned(),
            kind,
        };
        let mut members: Vec<Member> = COORDINATORS
            .iter()
            .map(|name| member(name, Kind::Coordinator))
            .collect();
        for name in self
            .worker_names()
            .into_iter()
            .chain(self.machines.iter().cloned())
        {
            members.push(member(&name, Kind::Worker));
            members.push(member(&format!("{name}-keeper"), Kind::Keeper));
        }
        members.push(member(S3, Kind::S3));
        members
    }

    pub fn worker_names(&self) -> Vec<String> {
        (1..=self.workers)
            .map(|number| format!("worker-{number}"))
            .collect()
    }

    /// URLs of all coordinators.
    pub fn endpoints(&self) -> Vec<String> {
        COORDINATORS
            .iter()
            .map(|name| format!("https://127.0.0.1:{}", self.ports.grpc(name)))
            .collect()
    }

    pub fn s3_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.ports.s3())
    }

    /// The process that was started under this name, if it still lives.
    pub fn alive(&self, name: &str) -> Option<ProcessId> {
        self.processes.get(name).filter(|id| id.is_alive()).cloned()
    }

    /// Whether any process of the grid lives, the one in the foreground included.
    pub fn is_alive(&self) -> bool {
        self.processes
            .values()
            .chain(&self.foreground)
            .any(ProcessId::is_alive)
    }
}

/// The worker of a keeper's name.
pub fn worker_of(keeper: &str) -> &str {
    keeper.strip_suffix("-keeper").unwrap_or(keeper)
}
