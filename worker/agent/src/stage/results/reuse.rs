//! The part of `reuse` that is on S3: versions of inputs, and copies of the outputs that a record names.

use std::{collections::BTreeMap, path::Path};

use aws_sdk_s3::{operation::head_object::HeadObjectOutput, primitives::DateTime};
use futures::{StreamExt, TryStreamExt, stream};
use millgrid_aws::objects::is_executable;
use proto::{
    folders::Use,
    v1::{Manifest, ManifestEntry},
};

use crate::stage::{
    MAX_REQUESTS, ResolvedInput, ResolvedOutput, ReuseRecord, Stage, StageFailure, UploadLabels,
    input::download::Head,
    output::upload::{ORIGIN, Original},
    store::object::ObjectUrl,
};

/// A task with more objects as its inputs is not reused.
const INPUT_OBJECTS: usize = 100_000;

/// One object that a task reads, as it is now.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InputVersion {
    /// The object's path in the task's directory.
    pub path: String,
    /// The object's address; empty for the output of a job, whose address may hold that job's number.
    pub source: String,
    /// The ETag, which for a reused output is that of its original. Empty for a file from the web, whose address holds its checksum.
    pub etag: String,
    /// Whether the object is marked as executable.
    pub executable: bool,
    /// Time and version id: they tell when an object was replaced and put back.
    pub written: (Option<DateTime>, Option<String>),
}

/// A recorded object that is still as it was published, and the key at which a reused task needs it.
struct CheckedOutput {
    entry: ManifestEntry,
    etag: String,
    /// The [`ORIGIN`] of a copy. Under KMS a copy gets a new ETag, which alone would make the task's dependents run again.
    origin: String,
    executable: bool,
    reader: Stage,
    target: ObjectUrl,
    writer: Stage,
}

impl Stage {
    /// The versions of all objects that these inputs stand for. Nothing is downloaded.
    pub async fn versions(
        &self,
        inputs: Vec<ResolvedInput>,
        grid_prefix: &str,
    ) -> Result<Vec<InputVersion>, StageFailure> {
        let mut objects = Vec::new();
        for input in inputs {
            let is_prefix = input.source.ends_with('/');
            if is_prefix {
                objects.extend(self.inputs_below(&input, grid_prefix).await?);
            } else {
                objects.push((input, None));
            }

            if objects.len() > INPUT_OBJECTS {
                let what = format!("more than {INPUT_OBJECTS} objects");
                return Err(StageFailure::permanent("inputs", what));
            }
        }

        stream::iter(objects)
            .map(|(input, listed)| self.version(input, listed, grid_prefix))
            .buffered(MAX_REQUESTS)
            .try_collect()
            .await
    }

    /// An input for each object below the prefix that `input` names, except directory markers and the grid's own objects.
    async fn inputs_below(
        &self,
        input: &ResolvedInput,
        grid_prefix: &str,
    ) -> Result<Vec<(ResolvedInput, Option<Head>)>, StageFailure> {
        let prefix = ObjectUrl::parse(&input.source)?;
        prefix.check_free(grid_prefix)?;
        self.check_folder(Use::Read, &prefix)?;

        let mut inputs = Vec::new();
        for (object, head) in self.list_with_heads(&input.source).await? {
            if object.key.ends_with('/') || object.check_free(grid_prefix).is_err() {
                continue;
            }

            let source = object.to_string();
            let relative = source.strip_prefix(&input.source).unwrap_or(&source);
            let path = format!("{}/{relative}", input.path);
            let input = ResolvedInput {
                source,
                path,
                etag: None,
                job: None,
            };
            inputs.push((input, head));
        }
        Ok(inputs)
    }

    async fn version(
        &self,
        input: ResolvedInput,
        listed: Option<Head>,
        grid_prefix: &str,
    ) -> Result<InputVersion, StageFailure> {
        let ResolvedInput {
            source,
            path,
            etag: pinned,
            job,
        } = input;
        if source.starts_with(proto::web::SCHEME) {
            return Ok(InputVersion {
                path,
                source,
                ..InputVersion::default()
            });
        }
        let object = ObjectUrl::parse(&source)?;
        let stage = self.for_object(Use::Read, &object, job, grid_prefix)?;
        if let Some(listed) = listed {
            let head = stage.checked_head(&object, &listed).await?;
            return Ok(InputVersion {
                path,
                source,
                etag: head.etag,
                executable: head.executable,
                written: (listed.listed_time, None),
            });
        }
        let (etag, head) = stage.inspect(&object, pinned.as_deref()).await?;

        // Only a worker has written a job's output. Any other object may have kept its metadata through an edit.
        let (source, etag) = match (pinned, origin_of(&head)) {
            (Some(_), Some(origin)) => (String::new(), format!("\"{origin}\"")),
            (Some(_), None) => (String::new(), etag),
            (None, _) => (source, etag),
        };
        let executable = is_executable(head.metadata());
        Ok(InputVersion {
            path,
            source,
            etag,
            executable,
            written: (head.last_modified, head.version_id),
        })
    }

    /// The ETag and the head of an object; fails unless the owner may read it and it has the `expected` ETag.
    async fn inspect(
        &self,
        object: &ObjectUrl,
        expected: Option<&str>,
    ) -> Result<(String, HeadObjectOutput), StageFailure> {
        self.check_folder(Use::Read, object)?;
        let url = object.to_string();
        let head = Box::pin(self.head_object(object, None, None)).await?;
        let etag = head
            .e_tag
            .clone()
            .ok_or_else(|| StageFailure::of_omission(&url, "the object's ETag"))?;
        if expected.is_some_and(|expected| expected.trim_matches('"') != etag.trim_matches('"')) {
            return Err(StageFailure::permanent(
                &url,
                "the object has been replaced",
            ));
        }
        Ok((etag, head))
    }

    /// The ETag of a recorded object that is still as it was published. After a failure another attempt can run the task.
    pub(in crate::stage) async fn check_recorded(
        &self,
        entry: &ManifestEntry,
    ) -> Result<String, StageFailure> {
        let found = self.inspect_recorded(entry).await;
        found.map(|(etag, _)| etag).map_err(|failure| StageFailure {
            retryable: true,
            ..failure
        })
    }

    async fn inspect_recorded(
        &self,
        entry: &ManifestEntry,
    ) -> Result<(String, HeadObjectOutput), StageFailure> {
        self.inspect(
            &ObjectUrl::of_entry(entry),
            Some(entry.part_etags.first().map_or("", String::as_str)),
        )
        .await
    }

    /// A manifest that gives a task the outputs recorded under `key`. Objects that belong at other keys now are copied, and
    /// appear like any upload when the attempt was accepted. A failure says why the task has to run.
    pub async fn take_recorded(
        &self,
        key: &[u8],
        record: &ReuseRecord,
        outputs: &[ResolvedOutput],
        labels: &UploadLabels,
        grid_prefix: &str,
    ) -> Result<Manifest, StageFailure> {
        if record.original_job() == labels.job {
            return Err(StageFailure::permanent(
                "the recorded outputs are this job's own",
                "a retry runs again",
            ));
        }
        let copied = self
            .copy_recorded(record, outputs, labels, grid_prefix)
            .await;
        let manifest = copied.map_err(|failure| StageFailure {
            detail: format!("the outputs of job {} can't be used: {failure}", record.job),
            ..failure
        })?;
        let copying =
            self.copy_provenance(&record.provenance_hash, record.job, labels.job, grid_prefix);
        let provenance_hash = Box::pin(copying).await;
        Ok(Manifest {
            provenance_hash,
            reuse_key: key.to_vec().into(),
            reused_job_id: record.original_job(),
            reused_record_hash: record.original_hash(),
            ..manifest
        })
    }

    /// Checks all recorded objects, copies them and stores the manifest. A failure takes the copies back.
    async fn copy_recorded(
        &self,
        record: &ReuseRecord,
        outputs: &[ResolvedOutput],
        labels: &UploadLabels,
        grid_prefix: &str,
    ) -> Result<Manifest, StageFailure> {
        let targets = targets(&record.objects, outputs)?;
        let checks = stream::iter(targets).map(|(entry, target, to_grid)| {
            let results_of = to_grid.then_some(labels.job);
            self.check_output(entry, record.job, target, results_of, grid_prefix)
        });
        let checked: Vec<CheckedOutput> = checks.buffered(MAX_REQUESTS).try_collect().await?;

        let mut entries = Vec::new();
        let copies = stream::iter(checked).map(|output| output.copy(labels));
        let copied = copies
            .buffered(MAX_REQUESTS)
            .map_ok(|entry| entries.push(entry))
            .try_collect()
            .await;

        let stored = match copied {
            Ok(()) => {
                let manifest = Manifest {
                    entries: entries.clone(),
                    ..Manifest::default()
                };
                self.store_manifest(manifest, grid_prefix).await
            }
            Err(failure) => Err(failure),
        };

        if stored.is_err() {
            // An entry without an upload is the recorded object itself.
            entries.retain(|entry| !entry.upload_id.is_empty());
            self.take_back(entries, labels.job, grid_prefix).await;
        }
        stored
    }

    /// Checks that an output of `recorded_job` is unchanged, and may be copied to `target`. `results_of` is the job among
    /// whose results the target lies, if any.
    async fn check_output(
        &self,
        entry: ManifestEntry,
        recorded_job: u64,
        target: ObjectUrl,
        results_of: Option<u64>,
        grid_prefix: &str,
    ) -> Result<CheckedOutput, StageFailure> {
        // A record's key covers the owner, so the recorded job is this owner's.
        let source = ObjectUrl::of_entry(&entry);
        let reader = self.for_object(Use::Read, &source, Some(recorded_job), grid_prefix)?;
        let writer = self.for_object(Use::Write, &target, results_of, grid_prefix)?;

        let (etag, head) = reader.inspect_recorded(&entry).await?;
        let origin = origin_of(&head).unwrap_or(etag.trim_matches('"'));

        Ok(CheckedOutput {
            origin: origin.to_owned(),
            executable: is_executable(head.metadata()),
            entry,
            etag,
            reader,
            target,
            writer,
        })
    }
}

impl CheckedOutput {
    /// The entry for the target, with the upload of a copy unless the object is there already.
    async fn copy(self, labels: &UploadLabels) -> Result<ManifestEntry, StageFailure> {
        if ObjectUrl::of_entry(&self.entry) == self.target {
            return Ok(ManifestEntry {
                upload_id: String::new(),
                ..self.entry
            });
        }

        let original = Original {
            reader: &self.reader,
            entry: &self.entry,
            checksum: Some(self.entry.checksum),
            etag: &self.etag,
            version: None,
            executable: self.executable,
            origin: Some(self.origin.as_str()),
        };
        self.writer.upload_copy(original, self.target, labels).await
    }
}

fn origin_of(head: &HeadObjectOutput) -> Option<&str> {
    head.metadata()?.get(ORIGIN).map(String::as_str)
}

/// Each recorded object with the place that `outputs` give its file, and whether the grid has chosen that place.
fn targets(
    objects: &[ManifestEntry],
    outputs: &[ResolvedOutput],
) -> Result<Vec<(ManifestEntry, ObjectUrl, bool)>, StageFailure> {
    let files: BTreeMap<&str, &ManifestEntry> = objects
        .iter()
        .map(|entry| (entry.path.as_str(), entry))
        .collect();
    let mut targets = BTreeMap::new();
    for output in outputs {
        let glob = output.parse_glob()?;
        for (path, entry) in files.iter().filter(|(path, _)| glob.names(Path::new(path))) {
            if output.leaves_to_calls(path, outputs) {
                continue;
            }

            let target = output.object(&glob, path)?;
            let other = targets.insert(
                target.to_string(),
                ((*entry).clone(), target, output.to_grid),
            );
            if other.is_some_and(|(other, ..)| other.path != *path) || targets.len() > objects.len()
            {
                return Err(StageFailure::permanent(
                    path,
                    "has no key of its own among the outputs",
                ));
            }
        }
    }
    if targets.len() < objects.len() {
        return Err(StageFailure::permanent(
            "reuse",
            "the record holds files that no output names",
        ));
    }
    Ok(targets.into_values().collect())
}
