//! Tells where an attempt's outputs came from, and keeps its other files if an input is among them.

use std::{path::PathBuf, sync::Arc};

use proto::v1::{Cause, Manifest, ResultQuota};
use worker_core::{Exit, Key};

use super::Agent;
use crate::{
    attempt::{destinations::Destinations, provenance, record::Record},
    layout::WORK,
    stage::{Stage, output::failed_files::FailedAttempt},
};

/// The steps that follow the upload of an attempt's outputs. None of them fails the attempt.
pub(super) struct UploadSequel {
    key: Key,
    work: PathBuf,
    owner: String,
    /// The files that match no output; `None` if there is no place for them.
    other_files: Option<FailedAttempt>,
    quota_at_start: Option<ResultQuota>,
    destinations: Arc<Destinations>,
    stage: Stage,
    grid_prefix: String,
}

impl Agent {
    pub(super) fn upload_sequel(&self, key: Key, record: &Record) -> UploadSequel {
        let all_files = self.failed_attempt(key, record, Cause::StageOut);
        let other_files = all_files.map(|attempt| FailedAttempt {
            keeps_outputs: false,
            ..attempt
        });

        UploadSequel {
            key,
            work: record.directory.join(WORK),
            owner: record.memo.owner.clone(),
            other_files,
            quota_at_start: record.memo.quota,
            destinations: Arc::clone(&self.destinations),
            stage: self.stage.clone(),
            grid_prefix: self.session_record.grid_prefix.clone(),
        }
    }

    /// Adds to an attempt's detail that it resumed a checkpoint of other code, if it did.
    pub(super) fn remark_on_resume(&self, key: Key, exit: &mut Exit) {
        let Some(record) = self.records.get(&key) else {
            return;
        };
        if record.memo.checkpoint.is_none() {
            return;
        }

        let noted = provenance::read(&record.directory.join(WORK));
        if let Some(remark) = provenance::resume_remark(&noted) {
            let separator = if exit.detail.is_empty() { "" } else { "; " };
            exit.detail = format!("{}{separator}{remark}", exit.detail);
        }
    }
}

impl UploadSequel {
    /// Returns the manifest with the hash of its provenance.
    pub(super) async fn run(self, manifest: Manifest) -> Manifest {
        if manifest.entry_count == 0 {
            return manifest;
        }

        // A pattern that matches an input succeeds even if it misses the file that the task was run for.
        if manifest.unchanged_input_count > 0
            && let Some(other_files) = self.other_files.clone()
        {
            let quota = async {
                let current = self.destinations.quota(self.key, &self.owner).await;
                current.or(self.quota_at_start)
            };
            self.stage.keep_files(other_files, quota).await;
        }

        let encoded = provenance::read(&self.work).encode_to_vec();
        let provenance_hash = self
            .stage
            .store_provenance(encoded.into(), self.key.job, &self.grid_prefix)
            .await;
        Manifest {
            provenance_hash,
            ..manifest
        }
    }
}
