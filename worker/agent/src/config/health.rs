//! The settings of the health checks.

use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    time::Duration,
};

use super::{MountRule, SandboxSettings, check::Problem, keys::Keys};

const DEFAULT_INTERVAL: &str = "10s";
const DEFAULT_TIMEOUT: &str = "30s";
const DURATIONS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(3_600);
/// The longest `health_command`.
const MAX_COMMAND_BYTES: usize = 4_096;

/// What the worker checks, and how often.
#[derive(Debug, Clone)]
pub struct HealthSettings {
    pub command: Option<String>,
    pub interval: Duration,
    pub timeout: Duration,
    /// The path of each share without links, and the paths and names by which jobs refer to it.
    pub shares: BTreeMap<PathBuf, Vec<String>>,
}

impl HealthSettings {
    pub(super) fn check(
        keys: &Keys,
        sandbox: &SandboxSettings,
        mounts: &[MountRule],
    ) -> Result<Self, Problem> {
        let interval = keys.health_interval.as_deref().unwrap_or(DEFAULT_INTERVAL);
        let timeout = keys.health_timeout.as_deref().unwrap_or(DEFAULT_TIMEOUT);

        Ok(Self {
            command: command(keys.health_command.as_deref().unwrap_or_default())?,
            interval: duration("health_interval", interval)?,
            timeout: duration("health_timeout", timeout)?,
            shares: shares(keys, sandbox, mounts),
        })
    }
}

fn command(text: &str) -> Result<Option<String>, Problem> {
    if text.len() > MAX_COMMAND_BYTES || text.contains('\0') {
        return Err(Problem::Value {
            key: "health_command",
            problem: format!(
                "it has a NUL or more than {MAX_COMMAND_BYTES} bytes; put it into a script"
            ),
        });
    }

    Ok((!text.is_empty()).then(|| text.to_owned()))
}

fn duration(key: &'static str, text: &str) -> Result<Duration, Problem> {
    match humantime::parse_duration(text) {
        Ok(duration) if DURATIONS.contains(&duration) => Ok(duration),
        _ => Err(Problem::Value {
            key,
            problem: format!("`{text}` is not a duration from `1s` to `1h`; write e.g. `30s`"),
        }),
    }
}

fn shares(
    keys: &Keys,
    sandbox: &SandboxSettings,
    mounts: &[MountRule],
) -> BTreeMap<PathBuf, Vec<String>> {
    let mut shares = BTreeMap::new();
    let mut add = |path: &Path, name: &str| {
        let names = shares
            .entry(path.to_owned())
            .or_insert_with(|| vec![path.display().to_string()]);
        names.push(name.trim_end_matches('/').to_owned());
        names.dedup();
    };

    let written = keys.sandbox_writable.iter().chain(&keys.sandbox_readable);
    let resolved = sandbox.writable.iter().chain(&sandbox.readable);
    for (path, name) in resolved.zip(written.flatten()) {
        add(path, name);
    }

    for mount in mounts {
        add(&mount.directory, &mount.path.to_string_lossy());
        add(&mount.directory, &mount.name);
    }
    shares
}
