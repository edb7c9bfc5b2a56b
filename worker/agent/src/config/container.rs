//! The defaults and settings of `--container`.

use std::{env, fs, ops::RangeInclusive, path::PathBuf, time::Duration};

use millgrid_config::log::LogFormat;
use rustix::fs::{Access, access};
use worker_keeper::own_cgroup;

use super::{
    TaskUsers,
    check::{Problem, make},
    keys::{CredentialsMode, Keys},
};
use crate::machine;

/// The worker must own its state directory, so this is below the mount point of a volume.
const STATE_DIR: &str = "/var/lib/millgrid/worker";
/// The memory that is left to the worker's own processes, unless that is more than a quarter.
const RESERVED_MIB: u64 = 256;
/// The default of both Kubernetes and ECS.
const STOP_GRACE: Duration = Duration::from_secs(30);
const LEAVE_AFTER: Duration = Duration::from_secs(1_800);
/// The agent gives a sign of its session only every few seconds.
const MIN_LEAVE_AFTER: Duration = Duration::from_secs(10);
/// The longest `stop_grace` and `leave_after`.
const MAX_WAIT: Duration = Duration::from_secs(7 * 86_400);

/// The settings of the container's first process.
#[derive(Debug)]
pub struct InitSettings {
    /// The agent's state directory.
    pub state_dir: PathBuf,
    /// The time from SIGTERM until the runtime kills the container.
    pub stop_grace: Duration,
    /// The time without a session after which the container exits; zero: never.
    pub leave_after: Duration,
    /// Format of the log.
    pub log: LogFormat,
}

impl InitSettings {
    /// Checks the keys that the init reads. The agent checks the others.
    pub fn check(keys: Keys) -> Result<Self, Problem> {
        let stop_grace = duration(
            "stop_grace",
            keys.stop_grace,
            Duration::from_secs(1)..=MAX_WAIT,
        )?;
        let leave_after = match keys.leave_after {
            Some(text) if humantime::parse_duration(&text) == Ok(Duration::ZERO) => {
                Some(Duration::ZERO)
            }
            text => duration("leave_after", text, MIN_LEAVE_AFTER..=MAX_WAIT)?,
        };
        Ok(Self {
            state_dir: make(
                "state_dir",
                keys.state_dir.ok_or(Problem::Missing("state_dir"))?,
            )?,
            stop_grace: stop_grace.unwrap_or(STOP_GRACE),
            leave_after: leave_after.unwrap_or(LEAVE_AFTER),
            log: keys.log.unwrap_or_default(),
        })
    }
}

/// Fills in what the merged `keys` leave open from the container, if `flags` say that this is one.
pub fn with_defaults(flags: &Keys, mut keys: Keys) -> Result<Keys, Problem> {
    let refuse = |key, problem: &str| {
        Err(Problem::Value {
            key,
            problem: problem.to_owned(),
        })
    };
    if !flags.container {
        let set = keys
            .stop_grace
            .as_ref()
            .map(|_| "stop_grace")
            .or(keys.leave_after.as_ref().map(|_| "leave_after"));
        return set.map_or(Ok(keys), |key| {
            refuse(
                key,
                "it needs `--container`; add that flag, or remove the key",
            )
        });
    }
    if flags.token.is_some() {
        return refuse(
            "token",
            "tasks can read the container's command line; set MILLGRID_WORKER_TOKEN instead",
        );
    }
    keys.state_dir = keys.state_dir.or_else(writable_state_dir);
    if keys.state_dir.is_none() {
        return refuse(
            "state_dir",
            "the container has no writable directory; mount a volume at /var/lib/millgrid",
        );
    }
    keys.container = true;
    keys.cpus.get_or_insert_with(cpus);
    keys.memory
        .get_or_insert_with(|| format!("{}M", memory_mib()));
    keys.task_users
        .get_or_insert_with(|| TaskUsers::in_container().to_string());
    // The role of the instance below the container isn't meant for tasks.
    keys.task_credentials.get_or_insert(CredentialsMode::Owner);
    Ok(keys)
}

fn writable_state_dir() -> Option<PathBuf> {
    let candidates = [STATE_DIR.into(), env::temp_dir().join("millgrid-worker")];
    candidates
        .into_iter()
        .find(|path| fs::create_dir_all(path).is_ok() && access(path, Access::WRITE_OK).is_ok())
}

/// The smaller of the cpuset and the quota, which [`machine::cpus`] would round.
fn cpus() -> f64 {
    let cpuset = rustix::thread::sched_getaffinity(None)
        .map_or_else(|_| machine::cpus(), |set| set.count().into());
    own_cgroup::cpu_quota().map_or(cpuset, |quota| quota.min(cpuset))
}

fn memory_mib() -> u64 {
    let total = machine::memory_mib().min(own_cgroup::memory_limit_mib().unwrap_or(u64::MAX));
    total - RESERVED_MIB.min(total / 4)
}

fn duration(
    key: &'static str,
    text: Option<String>,
    range: RangeInclusive<Duration>,
) -> Result<Option<Duration>, Problem> {
    let Some(text) = text else { return Ok(None) };
    let [least, most] = [*range.start(), *range.end()].map(humantime::format_duration);
    let problem = format!("`{text}` is not a duration from `{least}` to `{most}`; write e.g. `2m`");
    let valid = humantime::parse_duration(&text)
        .ok()
        .filter(|duration| range.contains(duration));
    valid.map(Some).ok_or(Problem::Value { key, problem })
}
