//! Drains a worker through its notice file (`docs/deploy/ec2-machines.md`), and checks whether it has finished.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime},
};

use aws_smithy_types::{DateTime, date_time::Format};
use rustix::fs::{FlockOperation, Mode, OFlags, flock};
use toml::Table;

use super::End;
use crate::{files, host::Host, user_data::Role};

const NOTICE: &str = "spot-notice.json";
const NEW: &str = "spot-notice.json.new";
/// The file that a worker writes once it has nothing left to do after a notice.
const EMPTY: &str = "spot-notice.done";
/// The agent updates the modification time of this file every few seconds while it has a session.
const AGENT_LOCK: &str = "agent.lock";
/// The locks held by the agent while it runs, and by the keeper while it or any task does.
const LOCKS: [&str; 2] = [AGENT_LOCK, "keeper.lock"];

/// The worker of this machine.
#[derive(Debug)]
pub struct Worker {
    state_dir: PathBuf,
    drain: Duration,
    /// The termination time in the last notice, in seconds since the Unix epoch.
    told: Option<i64>,
    /// The modification time of [`AGENT_LOCK`], and when it was first seen.
    heartbeat: (Option<SystemTime>, Instant),
}

/// A failure to notify the worker.
#[derive(Debug, thiserror::Error)]
pub enum NotifyError {
    /// The worker's configuration names no state directory.
    #[error("worker.toml doesn't set `state_dir`; run `millgrid-machine prepare` again")]
    NoStateDir,
    /// The notice file can't be written.
    #[error("can't write {path}: {error}")]
    NotWritten {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
}

impl Worker {
    /// The worker configured on this machine. `drain`: how long its tasks may go on when its group ends the machine.
    pub fn open(host: &Host, drain: Duration) -> Result<Self, NotifyError> {
        let config = files::read(host, Role::Worker.config_file())
            .and_then(|text| text.parse::<Table>().ok());
        let state_dir = config
            .as_ref()
            .and_then(|config| config.get("state_dir")?.as_str());
        Ok(Self {
            state_dir: host.at(state_dir.ok_or(NotifyError::NoStateDir)?),
            drain,
            told: None,
            heartbeat: (None, Instant::now()),
        })
    }

    /// How long the worker has had no session. Only changes of the file's time count, so a step of the clock is harmless.
    pub fn time_without_session(&mut self) -> Duration {
        let modified = fs::symlink_metadata(self.state_dir.join(AGENT_LOCK))
            .and_then(|lock| lock.modified())
            .ok();
        if modified != self.heartbeat.0 {
            self.heartbeat = (modified, Instant::now());
        }
        self.heartbeat.1.elapsed()
    }

    /// Writes the notice if the end is new or earlier; returns whether the worker has finished.
    pub fn is_gone(&mut self, end: End) -> Result<bool, NotifyError> {
        let now = DateTime::from(SystemTime::now()).secs();
        let at = match end {
            End::Unknown => return Ok(false),
            End::At(at) => at,
            End::Wanted => now.saturating_add_unsigned(self.drain.as_secs()),
        };
        if self.told.is_none_or(|told| at < told) {
            self.tell(at)?;
            self.told = Some(at);
            return Ok(false);
        }
        Ok(self.state_dir.join(EMPTY).exists()
            || LOCKS.iter().all(|lock| is_free(&self.state_dir.join(lock))))
    }

    fn tell(&self, at: i64) -> Result<(), NotifyError> {
        let path = self.state_dir.join(NOTICE);
        let time = DateTime::from_secs(at)
            .fmt(Format::DateTime)
            .unwrap_or_default();
        let text = format!("{{\"action\": \"terminate\", \"time\": \"{time}\"}}\n");
        let written = write(&self.state_dir.join(NEW), &text)
            .and_then(|()| fs::rename(self.state_dir.join(NEW), &path));
        written.map_err(|error| NotifyError::NotWritten { path, error })?;
        tracing::warn!("this machine terminates at {time}; its worker starts no more tasks");
        Ok(())
    }
}

/// Writes a new file: tasks of former releases may have put a link there.
fn write(path: &Path, text: &str) -> io::Result<()> {
    files::unlink(path)?;
    OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o644)
        .open(path)?
        .write_all(text.as_bytes())
}

/// Whether a lock is free. The probe holds it for a moment, which is harmless since agent and keeper retry.
fn is_free(path: &Path) -> bool {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = rustix::fs::open(path, flags, Mode::empty());
    !file.is_ok_and(|file| flock(&file, FlockOperation::NonBlockingLockExclusive).is_err())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn worker(root: &Path) -> Worker {
        let folder = root.join("etc/millgrid");
        fs::create_dir_all(&folder).unwrap();
        fs::create_dir_all(root.join("state")).unwrap();
        fs::write(folder.join("worker.toml"), "state_dir = \"/state\"").unwrap();
        Worker::open(&Host::new(root.to_owned()), Duration::from_secs(600)).unwrap()
    }

    #[test]
    fn a_later_notice_can_only_shorten_the_time() {
        let root = tempfile::tempdir().unwrap();
        let mut worker = worker(root.path());
        let notice = || fs::read_to_string(root.path().join("state").join(NOTICE)).unwrap();
        assert!(!worker.is_gone(End::Wanted).unwrap());
        let first = notice();
        worker.is_gone(End::Wanted).unwrap();
        assert_eq!(
            notice(),
            first,
            "its tasks have the time that they were given"
        );
        worker.is_gone(End::At(1_795_372_800)).unwrap();
        assert_eq!(
            notice(),
            "{\"action\": \"terminate\", \"time\": \"2026-11-22T18:40:00Z\"}\n"
        );
        worker.is_gone(End::At(1_795_372_900)).unwrap();
        assert!(notice().contains("18:40:00Z"));
    }

    #[test]
    fn any_change_of_the_locks_time_shows_a_session() {
        let root = tempfile::tempdir().unwrap();
        let mut worker = worker(root.path());
        let lock = fs::File::create(root.path().join("state").join(AGENT_LOCK)).unwrap();
        worker.time_without_session();
        let hour = Duration::from_secs(3600);
        worker.heartbeat.1 -= hour;
        assert!(worker.time_without_session() >= hour);
        lock.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert!(worker.time_without_session() < hour);
    }

    #[test]
    fn a_worker_is_gone_when_it_says_so_or_has_no_process() {
        let root = tempfile::tempdir().unwrap();
        let mut worker = worker(root.path());
        let state = root.path().join("state");
        let [agent, keeper] = LOCKS.map(|lock| fs::File::create(state.join(lock)).unwrap());
        flock(&agent, FlockOperation::LockExclusive).unwrap();
        flock(&keeper, FlockOperation::LockExclusive).unwrap();
        assert!(!worker.is_gone(End::Wanted).unwrap(), "it is told first");
        assert!(!worker.is_gone(End::Wanted).unwrap());
        drop(agent);
        assert!(!worker.is_gone(End::Wanted).unwrap(), "its tasks go on");
        fs::write(state.join(EMPTY), "").unwrap();
        assert!(worker.is_gone(End::Wanted).unwrap());
        fs::remove_file(state.join(EMPTY)).unwrap();
        drop(keeper);
        assert!(worker.is_gone(End::Wanted).unwrap());
    }
}
