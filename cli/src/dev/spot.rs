//! The notice that a worker's machine is taken back.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use cli_base::{grammar::duration, local::files, terminal::tell};
use jiff::Timestamp;
use serde::Serialize;

use super::{error::DevError, record::Kind, state::State};

/// The longest notice of a simulated Spot interruption. EC2 gives two minutes.
const MAX_NOTICE: Duration = Duration::from_secs(24 * 3600);

/// The notice that the agent reads, in the format of `spot/instance-action` in EC2's instance metadata.
#[derive(Serialize)]
struct InstanceAction {
    action: &'static str,
    time: String,
}

/// `120s`, `5s`.
pub fn parse_notice(text: &str) -> Result<Duration, String> {
    let notice = duration::parse(text).map_err(|malformed| malformed.to_string())?;
    if notice > MAX_NOTICE {
        Err("more than a day".to_owned())
    } else {
        Ok(notice)
    }
}

/// Puts the notice where the worker's agent looks; returns at once.
pub fn give(state: &State, name: &str, notice: Duration) -> Result<(), DevError> {
    let record = state.started()?;
    let members = record.members();
    let Some(member) = members.iter().find(|member| member.name == name) else {
        let known = record.worker_names().join(", ");
        return Err(DevError::NoWorker {
            name: name.to_owned(),
            known,
        });
    };
    if member.kind != Kind::Worker {
        return Err(DevError::NotReclaimable(
            name.to_owned(),
            record.worker_names().join(", "),
        ));
    }
    if record.alive(name).is_none() {
        return Err(DevError::Dead(name.to_owned()));
    }
    let time = (Timestamp::now() + notice).to_string();
    let action = InstanceAction {
        action: "terminate",
        time,
    };
    let disk = state.disk(name);
    let path = path(&disk);
    let new = disk.join("spot-notice.json.new");
    let text = serde_json::to_vec(&action)
        .map_err(|error| DevError::file("write", &path)(error.into()))?;
    fs::write(&new, text)
        .and_then(|()| fs::rename(&new, &path))
        .map_err(DevError::file("write", path))?;
    tell!("{name} is gone in {}", humantime::format_duration(notice));
    Ok(())
}

/// Takes back a notice that was given to a machine before.
pub fn withdraw(disk: &Path) -> Result<(), DevError> {
    let path = path(disk);
    files::if_there(fs::remove_file(&path))
        .map(drop)
        .map_err(DevError::file("delete", path))
}

fn path(disk: &Path) -> PathBuf {
    disk.join("spot-notice.json")
}
