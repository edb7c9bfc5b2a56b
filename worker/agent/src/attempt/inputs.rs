//! Sorts a task's inputs by where they come from, and handles those that aren't objects: its own local files, and tables of
//! rows.

use std::path::Path;

use proto::{
    inputs,
    v1::{Archive, Cause, Input, JobSpec, TaskFile, TaskFileIndex, TaskFiles},
};
use worker_core::{AttemptError, Key};

use crate::{
    attempt::row_table,
    files::make_way,
    session::{
        blobs::{self, Blobs},
        connection::Coordinators,
    },
    stage::{InputVersion, Stage, failure::staging},
};

/// The inputs of one task, with its values filled in.
#[derive(Default)]
pub struct TaskInputs {
    /// The inputs that are on S3 or on the web, including outputs of jobs.
    pub remote: Vec<Input>,
    own_files: Vec<OwnFile>,
    tables: Vec<Table>,
}

/// A local file or directory that was uploaded for this task.
struct OwnFile {
    /// The file's bytes and destination, as if it were an archive by itself.
    content: Archive,
    /// The archive that holds the bytes; `None` for an empty file.
    pack: Option<Archive>,
    offset: u64,
}

struct Table {
    path: String,
    csv: Vec<u8>,
}

impl TaskInputs {
    /// Looks up the task's own files in the job's index, and reads the tables from the grid. `wanted` are expanded.
    pub async fn find(
        wanted: Vec<Input>,
        spec: &JobSpec,
        task: Key,
        grid: &Coordinators,
        blobs: &Blobs,
    ) -> Result<Self, AttemptError> {
        let mut found = Self::default();

        for input in wanted {
            if let Some(job) = inputs::rows_of(&input.source) {
                let csv = Box::pin(row_table::read(grid, task, job)).await?;
                let path = input.path;
                found.tables.push(Table { path, csv });
            } else if let Some(task_files) = &spec.task_files
                && inputs::is_local(&input.source)
            {
                let own_file = OwnFile::find(input, task_files, blobs).await?;
                found.own_files.push(own_file);
            } else {
                found.remote.push(input);
            }
        }
        Ok(found)
    }

    /// The versions of the inputs that aren't remote. They count by their content alone, so neither another task's file nor
    /// the number of a table's job changes them.
    pub fn versions(&self) -> Vec<InputVersion> {
        let of_files = self.own_files.iter().map(|file| InputVersion {
            path: file.content.path.clone(),
            etag: format!(
                "{} {}",
                hex::encode(&file.content.hash),
                file.content.format
            ),
            ..InputVersion::default()
        });
        let of_tables = self.tables.iter().map(|table| InputVersion {
            path: table.path.clone(),
            etag: blake3::hash(&table.csv).to_string(),
            ..InputVersion::default()
        });
        of_files.chain(of_tables).collect()
    }

    /// Puts the inputs that aren't remote into `work`. `stage` must be the worker's own.
    pub async fn place(
        self,
        work: &Path,
        stage: &Stage,
        grid_prefix: &str,
        owner: &str,
    ) -> Result<(), AttemptError> {
        for file in self.own_files {
            let Some(pack) = &file.pack else {
                write(work, &file.content.path, Vec::new()).await?;
                continue;
            };

            stage
                .unpack_part(work, &file.content, pack, file.offset, grid_prefix, owner)
                .await
                .map_err(|failure| staging(Cause::StageIn, failure))?;
        }

        for table in self.tables {
            write(work, &table.path, table.csv).await?;
        }
        Ok(())
    }
}

impl OwnFile {
    async fn find(
        input: Input,
        task_files: &TaskFiles,
        blobs: &Blobs,
    ) -> Result<Self, AttemptError> {
        let Input { source, path, .. } = input;
        let not_uploaded = || AttemptError {
            cause: Cause::StageIn,
            detail: format!("the local file `{source}` was not uploaded with the job"),
            retryable: false,
        };

        let index = task_files.index.as_ref().ok_or_else(not_uploaded)?;
        let position = inputs::index_chunk(&source, index.chunk_hashes.len());
        let chunk_hash = index.chunk_hashes.get(position).ok_or_else(not_uploaded)?;
        let chunk = blobs.chunk(chunk_hash).await?;

        let mut listed = TaskFileIndex::decode(chunk).map_err(|_| not_uploaded())?;
        let file: TaskFile = listed.files.remove(&source).ok_or_else(not_uploaded)?;

        let pack = if file.size == 0 {
            None
        } else {
            let pack = task_files.packs.get(file.pack as usize);
            Some(pack.ok_or_else(not_uploaded)?.clone())
        };
        let content = Archive {
            hash: file.hash,
            size: file.size,
            path,
            format: file.format,
            ..Archive::default()
        };
        Ok(Self {
            content,
            pack,
            offset: file.offset,
        })
    }
}

/// Writes a file in place of the project's file of that name, if there is one.
async fn write(work: &Path, path: &str, content: Vec<u8>) -> Result<(), AttemptError> {
    if worker_core::outputs::parts(path).is_some() {
        make_way(work, path);
    }
    blobs::write(work, path, content, blobs::FILE_MODE).await
}
