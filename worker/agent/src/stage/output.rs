//! Uploads a task's outputs without making them visible yet.

use std::{path::Path, time::Duration};

use futures::{StreamExt, stream};
use proto::{folders::Use, v1};

use super::{
    MAX_REQUESTS, MAX_TRANSFERS, ResolvedOutput, Stage, StageFailure, UploadLabels, object::ObjectUrl, select,
    streaming::Streamed,
};
use crate::{isolation::task_user::Rights, node::StartTime, stage::progress};

/// The longest that a failure waits for its uploads to be aborted; the rest goes on in the background.
const ABORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Uploads that exist before an attempt's outputs are staged.
#[derive(Default)]
pub struct EarlierUploads {
    /// The prefixes that the outputs had in the attempt before this one, empty where others may have the same: what that one
    /// left half done is aborted. None for a first attempt, but see [`crate::attempt::record::AttemptMemo::taken_over`].
    pub former: Vec<String>,
    /// The uploads that this attempt began while it ran.
    pub streamed: Streamed,
    /// For a node other than node 0: its start. Files that were staged before it are left out, since they could replace what
    /// node 0 has made of them.
    pub node_start: Option<StartTime>,
}

impl Stage {
    /// Uploads what the task left and returns what [`Stage::publish`] needs to make it visible. When one upload fails the
    /// others are taken back. A file that the task's `user` can't read is refused; 0: the worker's own.
    pub async fn stage_out(
        &self,
        directory: &Path,
        user: u32,
        outputs: &[ResolvedOutput],
        EarlierUploads { former, mut streamed, node_start }: EarlierUploads,
        labels: &UploadLabels,
        grid_prefix: &str,
    ) -> Result<v1::Manifest, StageFailure> {
        let rights = move || Rights::of(user).map_err(|error| StageFailure::of_disk("outputs", &error));
        if rights().map(|_rights| select::leaves_nothing(directory, outputs))? {
            return Ok(v1::Manifest::default());
        }
        let (walked, wanted) = (directory.to_owned(), outputs.to_vec());
        let selected = tokio::task::spawn_blocking(move || {
            let _rights = rights()?;
            let mut selected = select::select(&walked, &wanted)?;
            if let Some(start) = node_start {
                selected
                    .retain(|file| !walked.join(&file.path).metadata().is_ok_and(|found| start.finds_staged(&found)));
            }
            Ok::<_, StageFailure>(selected)
        });
        let selected = selected.await.map_err(|stopped| StageFailure::transient("outputs", stopped))??;
        selected.iter().try_for_each(|file| file.object.check_free(grid_prefix))?;
        selected.iter().try_for_each(|file| self.check_folder(Use::Write, &file.object))?;

        if !former.is_empty() {
            self.abort_former(&selected, outputs, &former, &streamed.upload_ids()).await;
        }
        selected.iter().for_each(|file| progress::expect(file.size));
        let mut uploads = stream::iter(selected)
            .map(move |file| {
                let begun = streamed.take(&file);
                async move { self.upload(directory, user, &file, labels, begun).await }
            })
            .buffered(MAX_REQUESTS);
        let mut entries = Vec::new();
        let mut failed = None;
        while let Some(uploaded) = uploads.next().await {
            match uploaded {
                Ok(entry) => entries.push(entry),
                Err(failure) => {
                    failed = Some(failure);
                    break;
                }
            }
        }
        drop(uploads);
        let stored = match failed {
            Some(failure) => Err(failure),
            None => {
                self.store_manifest(v1::Manifest { entries: entries.clone(), ..Default::default() }, grid_prefix).await
            }
        };
        if stored.is_err() {
            let stage = self.clone();
            let aborts = tokio::spawn(async move {
                stream::iter(entries).for_each_concurrent(MAX_TRANSFERS, |entry| stage.take_back(entry)).await;
            });
            let _ = tokio::time::timeout(ABORT_TIMEOUT, aborts).await;
        }
        stored
    }

    async fn take_back(&self, entry: v1::ManifestEntry) {
        let object = ObjectUrl { bucket: entry.bucket, key: entry.key };
        self.abort(&object, &entry.upload_id).await;
    }
}
