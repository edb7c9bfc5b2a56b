//! The agent's work for parked attempts, which are prepared before they have a slot.

use std::sync::Arc;

use proto::v1::Cause;
use worker_core::{AttemptError, Input, Key, Task};
use worker_keeper::boottime_ms;

use super::{Agent, Event, preparation::DiskAccess};
use crate::{
    attempt::{record::Record, secrets::SecretSources},
    machine::{self, headroom::DiskUse},
};

impl Agent {
    /// Begins the preparation of an attempt within its share of the spare disk space.
    pub(super) fn prepare_ahead(&mut self, task: Arc<Task>, slots: usize) {
        let free_bytes = machine::free_disk_bytes(&self.config.state_dir);
        let max_bytes = self.stage.spare_bytes(free_bytes) / slots.max(1) as u64;
        self.prepare(task, DiskAccess::Limited { max_bytes });
    }

    /// Reads the secrets of a prepared attempt again. That ends with [`Input::Prepared`].
    pub(super) fn confirm_secrets(&mut self, task: Arc<Task>) {
        let key = task.key;
        let record = self.records.get(&key);
        let launch = record.and_then(|record| record.launch.as_ref());
        let env = launch.map(|launch| launch.env.clone()).unwrap_or_default();

        let plan = self.launcher.plan(&task.job);
        let sources = SecretSources::new(&self.config);
        let grid = Arc::clone(&self.grid);

        let confirmation = async move {
            let opened = sources.open(&grid, key, plan.spec()).await;
            let result = opened.and_then(|opened| {
                // A new value can't just replace the old one, which is part of the environment's build and the reuse key.
                let are_unchanged = opened.variables.iter().all(|one| env.contains(one));
                are_unchanged.then_some(()).ok_or_else(changed_secret)
            });
            Event::Input(Input::Prepared { key, result })
        };

        let quick = false;
        self.work_on(key, "checks its secrets", confirmation, quick);
    }

    /// Deletes what a preparation has made. The spools stay open, because a reader may be waiting for the log.
    pub(super) fn clear(&mut self, key: Key) {
        let Some(record) = self.records.remove(&key) else {
            return;
        };

        if record.scratch {
            let scratch = self.config.scratch.join(key.to_string());
            self.sweeper.sweep_leftover(scratch);
        }
        self.sweeper.sweep_leftover(record.directory.clone());
        self.spools.note_new_directory(key);

        let cleared = Record::new(record.directory, record.memo);
        self.records.insert(key, cleared);
    }

    /// Tells the core whether the disk has space to work ahead.
    pub(super) fn check_headroom(&mut self) {
        let mut records = self.records.values();
        let disk = DiskUse {
            free_bytes: machine::free_disk_bytes(&self.config.state_dir),
            cached_bytes: self.stage.cached_bytes(),
            has_started_attempts: records.any(|record| record.memo.start_ns != 0),
        };

        let is_tight = self.headroom.is_tight(disk, boottime_ms());
        self.step(Input::TightDisk { is_tight });
    }
}

fn changed_secret() -> AttemptError {
    AttemptError {
        cause: Cause::StageIn,
        detail: "a secret has changed".to_owned(),
        retryable: true,
    }
}
