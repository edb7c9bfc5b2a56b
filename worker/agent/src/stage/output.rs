//! Uploads a task's outputs without making them visible yet.

use std::path::Path;

use futures::{StreamExt, stream};
use proto::v1;

use super::{MAX_TRANSFERS, ResolvedOutput, Stage, StageFailure, UploadLabels, object::ObjectUrl, select};
use crate::room::Rights;

impl Stage {
    /// Uploads the task's outputs and returns what [`Stage::publish`] needs to make them visible. When one upload
    /// fails, the others are aborted. Files are read with the permissions of `user`; 0: the worker's own. `former`
    /// holds the output prefixes of the previous attempt, if any, whose unfinished uploads are aborted; a prefix that
    /// other tasks may share is empty.
    pub async fn stage_out(
        &self,
        directory: &Path,
        user: u32,
        outputs: &[ResolvedOutput],
        former: &[String],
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
            select::select(&walked, &wanted)
        });
        let selected = selected.await.map_err(|stopped| StageFailure::transient("outputs", stopped))??;
        selected.iter().try_for_each(|file| file.object.check_free(grid_prefix))?;

        if !former.is_empty() {
            self.abort_former(&selected, outputs, former).await;
        }
        let mut uploads = stream::iter(selected)
            .map(|file| async move { self.upload(directory, user, &file, labels).await })
            .buffered(MAX_TRANSFERS);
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
            stream::iter(entries).for_each_concurrent(MAX_TRANSFERS, |entry| self.take_back(entry)).await;
        }
        stored
    }

    async fn take_back(&self, entry: v1::ManifestEntry) {
        let object = ObjectUrl { bucket: entry.bucket, key: entry.key };
        self.abort(&object, &entry.upload_id).await;
    }
}
