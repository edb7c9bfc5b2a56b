//! Remembers on this machine where a job's script, project and local inputs came from, so that a retry can tell that they
//! have been edited since (`docs/design/shipping.md`). `python/src/millgrid/_ship/sent.py` uses the same notes.
//!
//! *Invariant*: nothing here fails a command. Without a note there is only no warning.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use cli_base::{
    local::user_state,
    terminal::one_line,
    view::{advice::named_files, warning},
};
use proto::{
    archives::PROJECT_PATH,
    v1::{Archive, Job, JobChange, JobSpec, LocalFile},
};
use serde::{Deserialize, Serialize};

use crate::{
    archive::{Packing, Source},
    build::PreparedJob,
    task_files::TaskFile,
};

/// A file up to this size is compared by its content. Others, and directories, are compared by sizes and times.
const MAX_HASHED_BYTES: u64 = 1 << 20;
/// The local files of single tasks that are remembered.
const MAX_TASK_FILES: usize = 1_000;
/// The age at which a note may be deleted.
const LIFETIME: Duration = Duration::from_secs(90 * 86_400);

/// The local paths of a job's parts.
#[derive(Debug, Default)]
pub struct LocalPaths {
    /// The script, unless it is part of the project.
    pub script: Option<PathBuf>,
    /// The project and the inputs, by their destinations in the task's directory.
    pub by_destination: BTreeMap<String, PathBuf>,
    /// The first local files of single tasks.
    pub task_files: Vec<PathBuf>,
}

/// A file or directory as it was when it was sent. A note is a JSON list of these.
#[derive(Serialize, Deserialize)]
struct SentFile {
    path: PathBuf,
    signature: String,
    /// Whether it is an input that was sent without the targets of its links.
    #[serde(default)]
    keeps_links: bool,
}

/// Finds the edited parts of jobs. A part that several jobs share is looked at once.
#[derive(Default)]
pub struct Edits(BTreeMap<String, Vec<String>>);

impl LocalPaths {
    pub(crate) fn set_task_files(&mut self, files: &[TaskFile]) {
        let first = files.iter().take(MAX_TASK_FILES);
        self.task_files = first.map(|file| file.local.clone()).collect();
    }
}

/// Writes a note for each local part of these jobs, whose specs must be complete.
pub(crate) fn remember(jobs: &[PreparedJob]) {
    let mut done = BTreeSet::new();
    let mut note = |key: String, paths: &[PathBuf], packing: Packing| {
        if !paths.is_empty() && done.insert(key.clone()) {
            let _ = write_note(&key, paths, packing);
        }
    };

    for PreparedJob {
        spec,
        local_paths,
        input_packing,
        ..
    } in jobs
    {
        note(
            script_key(spec),
            local_paths.script.as_slice(),
            Packing::Input,
        );
        note(
            task_files_key(spec),
            &local_paths.task_files,
            *input_packing,
        );

        let files = spec.files.iter().map(|file| (&file.path, file_key(file)));
        let archives = spec
            .archives
            .iter()
            .map(|archive| (&archive.path, archive_key(archive)));
        for (destination, key) in files.chain(archives) {
            let local = local_paths.by_destination.get(destination).cloned();
            let packing = if destination == PROJECT_PATH {
                Packing::Project
            } else {
                *input_packing
            };
            note(key, local.as_slice(), packing);
        }
    }
}

/// The directory from which a job's project was sent, if that was on this machine.
pub(crate) fn project_directory(spec: &JobSpec) -> Option<PathBuf> {
    let sent = read_note(&archive_key(spec.project()?))?.pop()?;
    Some(sent.path)
}

/// The local file or directory behind each of a job's destinations, as far as they were sent from this machine.
pub(crate) fn origins(spec: &JobSpec) -> Vec<(&str, PathBuf)> {
    let archives = spec
        .archives
        .iter()
        .map(|one| (&one.path, archive_key(one)));
    let files = spec.files.iter().map(|one| (&one.path, file_key(one)));

    let origin = |key: &str| Some(read_note(key)?.pop()?.path);
    let sent = archives.chain(files);
    sent.filter_map(|(destination, key)| Some((destination.as_str(), origin(&key)?)))
        .collect()
}

impl Edits {
    /// The warnings for a retry with this change, about the edited files of which it runs the old copies.
    pub fn warnings(&mut self, job: &Job, change: Option<&JobChange>) -> Vec<String> {
        let Some(spec) = job.spec.as_deref() else {
            return Vec::new();
        };
        let id = job.id;
        let mut warnings = Vec::new();

        let has_new_project = change.is_some_and(|change| change.project.is_some());
        if !has_new_project
            && let Some(project) = spec.project()
            && let Some(directory) = self.edited(archive_key(project), true).first()
        {
            let directory = one_line(directory);
            warnings.push(warning::EDITED_FILES.tag(format!(
                "warning: job {id} runs the old copy of `{directory}`, which has changed since; to send the new one, \
                 retry with `--ship {}`",
                shlex::try_quote(&directory).unwrap_or_default()
            )));
        }

        let mut edited = Vec::new();
        for key in keys_beside_project(spec, change) {
            edited.extend(self.edited(key, false));
        }
        if !edited.is_empty() {
            warnings.push(warning::EDITED_FILES.tag(format!(
                "warning: job {id} runs the old copy of {}, which has changed since; a retry can't replace it, so submit \
                 the job again to send the new one",
                one_line(&named_files(&edited))
            )));
        }
        warnings
    }

    /// The paths in a note that still exist, and differ from what was sent.
    fn edited(&mut self, key: String, is_project: bool) -> Vec<String> {
        let find = |key: &String| {
            let mut files = read_note(key).unwrap_or_default();
            files.retain(|sent| {
                let packing = if is_project {
                    Packing::Project
                } else {
                    Packing::of_inputs(sent.keeps_links)
                };
                signature(&sent.path, packing).is_some_and(|now| now != sent.signature)
            });
            files.iter().map(|sent| short_name(&sent.path)).collect()
        };
        self.0.entry(key).or_insert_with_key(find).clone()
    }
}

/// The keys of the script and of the local inputs that a change doesn't replace.
fn keys_beside_project(spec: &JobSpec, change: Option<&JobChange>) -> Vec<String> {
    let new_files = change
        .map(|change| change.files.as_slice())
        .unwrap_or_default();
    let stays = |file: &&LocalFile| new_files.iter().all(|new| new.path != file.path);
    let is_input = |archive: &&Archive| archive.path != PROJECT_PATH;

    let mut keys = vec![task_files_key(spec)];
    if spec.script_path.is_empty() {
        keys.push(script_key(spec));
    }
    keys.extend(spec.files.iter().filter(stays).map(file_key));
    keys.extend(spec.archives.iter().filter(is_input).map(archive_key));
    keys
}

fn script_key(spec: &JobSpec) -> String {
    key("/script", [&spec.script])
}

fn task_files_key(spec: &JobSpec) -> String {
    let index = spec.task_files.iter().flat_map(|files| &files.index);
    key("/tasks", index.flat_map(|index| &index.chunk_hashes))
}

fn file_key(file: &LocalFile) -> String {
    key(
        &file.path,
        file.blob.iter().flat_map(|blob| &blob.chunk_hashes),
    )
}

fn archive_key(archive: &Archive) -> String {
    key(&archive.path, [&archive.hash])
}

/// The name of a note. It depends on what was sent, so it needs no job id.
fn key<'a>(destination: &str, content: impl IntoIterator<Item = &'a Bytes>) -> String {
    let mut hasher = blake3::Hasher::new();
    hasher.update(destination.as_bytes()).update(b"\0");
    for piece in content {
        hasher.update(piece);
    }
    hasher.finalize().to_hex()[..32].to_owned()
}

fn folder() -> Option<PathBuf> {
    Some(user_state::folder()?.join("sent"))
}

fn read_note(key: &str) -> Option<Vec<SentFile>> {
    let content = fs::read(folder()?.join(key)).ok()?;
    serde_json::from_slice(&content).ok()
}

fn write_note(key: &str, paths: &[PathBuf], packing: Packing) -> Option<()> {
    let folder = folder()?;
    let sent_file = |path: &PathBuf| {
        // Links are not resolved, so that pointing one elsewhere counts as an edit.
        let path = std::path::absolute(path).ok()?;
        let signature = signature(&path, packing)?;
        Some(SentFile {
            path,
            signature,
            keeps_links: packing == Packing::InputWithLinks,
        })
    };
    let files: Vec<SentFile> = paths.iter().filter_map(sent_file).collect();

    fs::create_dir_all(&folder).ok()?;
    // One key in 256 has this start, so few submits pay for the listing.
    if key.starts_with("00") {
        delete_old_notes(&folder);
    }
    fs::write(folder.join(key), serde_json::to_vec(&files).ok()?).ok()
}

fn delete_old_notes(folder: &Path) {
    for note in fs::read_dir(folder).into_iter().flatten().flatten() {
        let written = note.metadata().and_then(|metadata| metadata.modified());
        let age = written.ok().and_then(|written| written.elapsed().ok());
        if age.is_some_and(|age| age > LIFETIME) {
            let _ = fs::remove_file(note.path());
        }
    }
}

/// A text that changes when a file or directory is edited; `None` for a pipe, a device or a missing file.
fn signature(path: &Path, packing: Packing) -> Option<String> {
    // A name such as `/dev/stdin` means another file in each process.
    if path.starts_with("/dev") && !path.starts_with("/dev/shm") {
        return None;
    }

    let metadata = fs::metadata(path).ok()?;
    if metadata.is_file() && metadata.len() <= MAX_HASHED_BYTES {
        return Some(blake3::hash(&fs::read(path).ok()?).to_string());
    }
    if !metadata.is_file() && !metadata.is_dir() {
        return None;
    }

    let source = Source {
        local: path.to_owned(),
        path: String::new(),
        packing,
    };
    let mut hasher = blake3::Hasher::new();
    for file in source.files() {
        let found = fs::metadata(&file).ok()?;
        let version = format!(
            "\0{} {} {}\0",
            found.len(),
            found.mtime(),
            found.mtime_nsec()
        );
        hasher
            .update(file.as_os_str().as_bytes())
            .update(version.as_bytes());
    }
    Some(hasher.finalize().to_string())
}

/// A path relative to the current directory, if it is in there.
fn short_name(path: &Path) -> String {
    let here = std::env::current_dir().unwrap_or_default();
    match path.strip_prefix(here).unwrap_or(path).to_string_lossy() {
        name if name.is_empty() => ".".to_owned(),
        name => name.into_owned(),
    }
}
