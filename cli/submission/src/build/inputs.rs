//! A job's inputs, from `--in` and `--ship`.

use std::{
    collections::BTreeMap,
    fs, io, mem,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use cli_base::{failure::Failure, grammar::staging::StagedInput, local::files};
use proto::{
    archives::PROJECT_PATH,
    limits::ARCHIVES_OF_A_JOB,
    v1::{Input, JobSpec, LocalFile},
};

use crate::{
    archive::{self, Packing},
    chunks::Chunks,
    options::Options,
    project::Upload,
};

/// Bytes of a local file, pipe or device that the coordinators keep with a job. A larger file goes to S3.
const MAX_LOCAL_FILE_BYTES: usize = 1 << 20;
/// The bit of a file's mode that lets its owner execute it.
const OWNER_MAY_EXECUTE: u32 = 0o100;

/// A job's inputs, grouped by the way in which they reach the worker.
#[derive(Default)]
pub struct Inputs {
    /// Objects that the worker fetches itself.
    pub fetched: Vec<Input>,
    /// Small local files, which the coordinators keep with the job.
    pub files: Vec<LocalFile>,
    /// The local paths of `files`.
    pub small_files: Vec<PathBuf>,
    /// The project, directories and large files, which go to S3 as archives.
    pub sources: Vec<archive::Source>,
    /// The rules for directories other than the project.
    pub packing: Packing,
    /// Earlier jobs, and the paths of files and directories that were uploaded with them.
    pub former_files: Vec<(u64, String)>,
}

impl Inputs {
    /// Takes the inputs out of the options, and reads the small local files into `chunks`.
    pub fn take(options: &mut Options, chunks: &mut Chunks) -> Result<Self, Failure> {
        let packing = Packing::of_inputs(options.keep_links);
        let mut inputs = Self {
            packing,
            ..Self::default()
        };

        if let Some(project) = options.ship.as_ref().and_then(Upload::local) {
            inputs.sources.push(archive::Source {
                local: project.into(),
                path: PROJECT_PATH.to_owned(),
                packing: Packing::Project,
            });
        }

        for staged in mem::take(&mut options.input) {
            match staged.per_task_if_template(Path::new("")) {
                StagedInput::Fetched(input) => inputs.fetched.push(input),
                StagedInput::Local { file, path } if is_archive(&file) => {
                    inputs.sources.push(archive_source(file, path, packing)?);
                }
                StagedInput::Local { file, path } => {
                    inputs.files.push(local_file(&file, path, chunks)?);
                    inputs.small_files.push(file);
                }
                StagedInput::Former { job, path } => inputs.former_files.push((job, path)),
            }
        }
        Ok(inputs)
    }

    /// The local paths of the project and of the local inputs, by their destinations.
    pub fn local_paths(&self) -> BTreeMap<String, PathBuf> {
        let mut paths = BTreeMap::new();
        for (file, local) in self.files.iter().zip(&self.small_files) {
            paths.insert(file.path.clone(), local.clone());
        }
        for source in &self.sources {
            paths.insert(source.path.clone(), source.local.clone());
        }
        paths
    }
}

/// Fails if a job has too many archives, or two inputs with the same destination.
pub fn check(spec: &JobSpec, sources: &[archive::Source]) -> Result<(), Failure> {
    if sources.len() > ARCHIVES_OF_A_JOB {
        let message = format!(
            "{} local directories and files above 1 MiB, {ARCHIVES_OF_A_JOB} at most",
            sources.len()
        );
        return Err(
            Failure::usage("in", message).hint("put them into one directory, and pass that")
        );
    }

    let mut destinations: Vec<&str> = Vec::new();
    destinations.extend(spec.inputs.iter().map(|input| input.path.as_str()));
    destinations.extend(spec.files.iter().map(|file| file.path.as_str()));
    destinations.extend(sources.iter().map(|source| source.path.as_str()));
    destinations.sort_unstable();

    if let Some(twice) = destinations.windows(2).find(|pair| pair[0] == pair[1]) {
        let message = format!("two inputs have the destination `{}`", twice[0]);
        return Err(Failure::usage("in", message)
            .hint("give each input its own destination with `SOURCE:PATH`"));
    }
    Ok(())
}

/// Whether a local input goes to S3. [`local_file`] reports one that can't be read.
fn is_archive(file: &Path) -> bool {
    let Ok(metadata) = fs::metadata(file) else {
        return false;
    };

    let is_large_file = metadata.is_file() && metadata.len() > MAX_LOCAL_FILE_BYTES as u64;
    metadata.is_dir() || is_large_file
}

/// A directory or a large file with the destination `path`, which must be below the task's directory.
fn archive_source(
    local: PathBuf,
    path: String,
    packing: Packing,
) -> Result<archive::Source, Failure> {
    let is_task_directory = path.split('/').all(|part| matches!(part, "" | "."));
    if is_task_directory {
        let message = format!("`{}` would be the task's whole directory", local.display());
        return Err(Failure::usage("in", message)
            .hint("send it with `--ship`, or give it a destination with `SOURCE:PATH`"));
    }

    Ok(archive::Source {
        local,
        path,
        packing,
    })
}

/// Reads a small file, a pipe or a device into `chunks`. `path` is its destination.
fn local_file(file: &Path, path: String, chunks: &mut Chunks) -> Result<LocalFile, Failure> {
    let unreadable = |error: io::Error| Failure::file("read --in", file, &error).of_option("in");
    let metadata = fs::metadata(file).map_err(unreadable)?;

    // The size of a pipe or a device is known only by reading it.
    let content = files::read_bounded(Some(file), MAX_LOCAL_FILE_BYTES).map_err(unreadable)?;
    if content.len() > MAX_LOCAL_FILE_BYTES {
        let message = format!(
            "`{}` is larger than 1 MiB, the limit for a pipe or a device",
            file.display()
        );
        return Err(
            Failure::usage("in", message).hint("write its content to a file, and pass that")
        );
    }

    Ok(LocalFile {
        path,
        blob: Some(chunks.add_all(&content)?),
        executable: metadata.permissions().mode() & OWNER_MAY_EXECUTE != 0,
    })
}
