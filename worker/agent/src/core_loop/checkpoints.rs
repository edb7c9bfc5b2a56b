//! Checkpoints of attempts: saved while they run and at their end, and deleted when their task has succeeded.

use std::time::Duration;

use proto::v1::Cause;
use worker_core::{Input, Key};

use super::Agent;
use crate::{
    attempt::{
        record::Record,
        saver::{ACTIVITY, Saver},
    },
    event::Event,
    layout::WORK,
    stage::{checkpoint::Folder, failure::staging},
};

/// The time between two saves, unless the job says otherwise.
const INTERVAL: Duration = Duration::from_secs(300);
/// The timeout for the last save of a small checkpoint. The outage timeout is added to it.
const LAST_SAVE: Duration = Duration::from_secs(90);

impl Agent {
    /// Begins the saves of an attempt whose process runs, if its job has a checkpoint. A repeat changes nothing.
    pub(super) fn begin_saves(&mut self, key: Key) {
        let Some(record) = self
            .records
            .get_mut(&key)
            .filter(|record| record.saver.is_none())
        else {
            return;
        };
        let Some(folder) = folder(record).filter(|_| !record.memo.is_later_node(key)) else {
            return;
        };
        let asked = record
            .memo
            .checkpoint
            .as_ref()
            .and_then(|checkpoint| checkpoint.interval?.try_into().ok());
        let checkpoints = self.stage.checkpoints(&self.session_record, key);
        let interval = asked.unwrap_or(INTERVAL);
        let saver = Saver::start(
            &self.staging,
            self.works.clone(),
            key,
            checkpoints,
            folder,
            interval,
        );
        if self.reclaim_ms.is_some() {
            saver.hurry();
        }
        record.saver = Some(saver);
    }

    /// Saves the checkpoints of all running tasks now: the time after their SIGTERM may be too short.
    pub(super) fn save_checkpoints_now(&self) {
        self.records
            .values()
            .filter_map(|record| record.saver.as_ref())
            .for_each(Saver::hurry);
    }

    pub(super) fn save_last_checkpoint(&mut self, key: Key) {
        let Some(record) = self.records.get(&key) else {
            return;
        };
        let Some(folder) = folder(record) else { return };
        let known = record.saver.as_ref().and_then(Saver::saved);
        let checkpoints = self.stage.checkpoints(&self.session_record, key);
        let save = async move {
            let saved = checkpoints.save_last(&folder, known, LAST_SAVE).await;
            let result = saved.map_err(|failure| staging(Cause::StageOut, failure));
            Event::Input(Input::CheckpointSaved { key, result })
        };
        self.work_on(key, ACTIVITY, save, false);
    }

    pub(super) fn delete_checkpoints(&self, key: Key) {
        let checkpoints = self.stage.checkpoints(&self.session_record, key);
        self.staging
            .spawn(async move { checkpoints.delete().await });
    }
}

fn folder(record: &Record) -> Option<Folder> {
    let path = &record.memo.checkpoint.as_ref()?.path;
    Some(Folder {
        path: record.directory.join(WORK).join(path),
        user: record.memo.ids(),
    })
}
