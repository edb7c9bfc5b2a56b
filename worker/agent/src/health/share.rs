//! The check of a path in `sandbox_writable`, `sandbox_readable` or `mounts`. It writes nothing.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::Path,
    time::{Duration, Instant},
};

use proto::v1::{FaultKind, WorkerFault};
use rustix::fs::{fstat, fstatvfs};
use worker_core::Fault;

use super::{Probe, file_system::breakage};
use crate::{config::health::HealthSettings, files};

pub(super) struct Share {
    path: String,
    names: Vec<String>,
    timeout: Duration,
    probe: Probe<Option<String>>,
}

impl Share {
    pub fn watch(path: &Path, names: &[String], settings: &HealthSettings) -> io::Result<Self> {
        let directory = path.to_owned();
        let mut was_mounted = false;
        let check = move || match is_mount_point(&directory) {
            Ok(false) if was_mounted => Some("is no longer mounted".to_owned()),
            Ok(is_mounted) => {
                was_mounted = is_mounted;
                None
            }
            Err(error) => breakage(&error),
        };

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

/// Follows no link, since a task may have put one in the directory's place.
fn is_mount_point(path: &Path) -> io::Result<bool> {
    let directory = files::directory(path)?;
    // A client caches attributes, but has to ask its server for the free space.
    fstatvfs(&directory)?;

    let parent = fs::symlink_metadata(path.parent().unwrap_or(path))?;
    Ok(fstat(&directory)?.st_dev != parent.dev())
}
