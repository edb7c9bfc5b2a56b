//! The check of a path in `sandbox_writable`, `sandbox_readable` or `mounts`. It writes nothing.

use std::{
    io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use proto::v1::{FaultKind, WorkerFault};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, fstat, fstatvfs, openat2};
use worker_core::Fault;

use super::{Probe, file_system::breakage};
use crate::config::health::HealthSettings;

pub(super) struct Share {
    path: String,
    names: Vec<String>,
    timeout: Duration,
    probe: Probe<Option<String>>,
}

impl Share {
    pub fn watch(path: &Path, names: &[String], settings: &HealthSettings) -> io::Result<Self> {
        let directory = path.to_owned();
        let mut mount_point = None;
        let check = move || check(&directory, &mut mount_point);

        Ok(Self {
            path: path.display().to_string(),
            names: names.to_vec(),
            timeout: settings.timeout,
            probe: Probe::start(settings.interval, None, check)?,
        })
    }

    pub fn tick(&mut self) {
        self.probe.tick();
    }

    pub fn refresh(&mut self, deadline: Instant) {
        self.probe.refresh(deadline);
    }

    pub fn fault(&self) -> Option<Fault> {
        let problem = if self.probe.is_overdue(self.timeout) {
            "doesn't answer"
        } else {
            self.probe.answer().as_deref()?
        };

        let reason = format!("the share `{}` {problem}", self.path);
        let report = WorkerFault {
            need: self.path.clone(),
            ..WorkerFault::new(FaultKind::Share, reason)
        };
        Some(Fault {
            report,
            names: self.names.clone(),
        })
    }
}

/// What is wrong with a share. `mount_point` is the nearest one at or above it, from the last check that passed.
fn check(path: &Path, mount_point: &mut Option<PathBuf>) -> Option<String> {
    // This comes first, since it makes an automounter mount the share again.
    let answer = ask_server(path);

    if let Some(known) = mount_point
        && let Ok(false) = is_mount_point(known)
    {
        return Some("is no longer mounted".to_owned());
    }
    if let Err(error) = answer {
        return breakage(&error);
    }

    let nearest = path
        .ancestors()
        .find(|path| is_mount_point(path).unwrap_or(false));
    *mount_point = nearest.map(Path::to_owned);
    None
}

/// A client caches attributes, but has to ask its server for the free space.
fn ask_server(path: &Path) -> io::Result<()> {
    fstatvfs(open(path)?)?;
    Ok(())
}

fn is_mount_point(path: &Path) -> io::Result<bool> {
    let parent = path.parent().unwrap_or(path);
    Ok(fstat(open(path)?)?.st_dev != fstat(open(parent)?)?.st_dev)
}

/// Needs no right to read the directory. Follows no link, since a task may have put one in its place.
fn open(path: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(openat2(
        CWD,
        path,
        flags,
        Mode::empty(),
        ResolveFlags::NO_SYMLINKS,
    )?)
}
