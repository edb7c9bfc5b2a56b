//! Says why no record matches a task. A key is one hash and can't tell, so each task that runs leaves hashes of its parts,
//! and the next task with the same owner, name and index (or row, with `reuse_by_row`) compares its own with them.
//!
//! *Invariant*: nothing here decides whether a task is reused.

mod python_calls;

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use prost::Message;
use proto::{
    archives::PROJECT_PATH,
    each_file::{FILE, GROUP, SOURCE},
    task_id, template,
    v1::{Archive, ArchiveFormat, JobSpec},
};
use worker_core::Task;

use super::{Lookup, NOT_IN_KEY, Spelling, Versions, by_row::canonical_row, significant_spec};
use crate::stage::{InputVersion, StageFailure};

/// The longest that a task waits for the comparison.
const TIMEOUT: Duration = Duration::from_secs(3);
/// With more inputs, they are compared as a whole.
const MAX_NAMED_INPUTS: usize = 64;
/// The most differences that are named.
const MAX_NAMED: usize = 3;
const NO_RECORD: &str = "no identical task has published outputs before";
const SHIPPED_FILES: &str = "its shipped files";
/// With more columns, rows are compared as a whole.
const MAX_NAMED_COLUMNS: usize = 64;
const ROW: &str = "its row";

/// Short hashes, by the names of their parts.
type Hashes = BTreeMap<String, u64>;

/// What a task consisted of.
#[derive(Message)]
struct Parts {
    #[prost(uint64, tag = "1")]
    job: u64,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    /// A hash of each part, by its name for people. Secrets are left out.
    #[prost(btree_map = "string, fixed64", tag = "3")]
    hashes: BTreeMap<String, u64>,
    /// The project and the uploaded directories and large files.
    #[prost(message, repeated, tag = "4")]
    archives: Vec<Archive>,
    /// Absent in the records of older workers, which are compared only with tasks of the same index.
    #[prost(uint64, optional, tag = "5")]
    index: Option<u64>,
    /// A hash of each of the row's values, by its column. This field and the next are empty in the records of older workers.
    #[prost(btree_map = "string, fixed64", tag = "6")]
    columns: BTreeMap<String, u64>,
    /// Like `hashes`, for further options.
    #[prost(btree_map = "string, fixed64", tag = "7")]
    options: BTreeMap<String, u64>,
}

impl Lookup {
    /// The reason why there is no record under `key`.
    pub(super) async fn explain_miss(&self, key: &Bytes, versions: &Versions) -> String {
        if let Some(reason) = names_job(self.plan.spec()) {
            return reason;
        }
        let Ok(spec) = significant_spec(&self.task, Spelling::Tidy) else {
            return NO_RECORD.to_owned();
        };
        let own = Parts {
            job: self.task.key.job,
            key: key.clone(),
            hashes: hashes(&self.task, &spec, versions),
            archives: self.plan.spec().archives.clone(),
            index: Some(self.task.index),
            columns: hashes_of_columns(&self.task.row),
            options: hashes_of_options(&spec),
        };
        match tokio::time::timeout(TIMEOUT, self.replace_latest(&own)).await {
            Ok(Ok(latest)) => {
                let changed_files = self.changed_files(&latest, &own).await;
                own.compare(&latest, self.task.index, changed_files.as_deref())
            }
            Ok(Err(failure)) if !failure.retryable => {
                format!("the worker can't store records for reuse: {failure}")
            }
            Ok(Err(_)) | Err(_) => NO_RECORD.to_owned(),
        }
    }

    /// Stores the task's parts, and returns those of the task to compare with.
    async fn replace_latest(&self, own: &Parts) -> Result<Parts, StageFailure> {
        let index = self.task.index.to_string();
        let at_index = self.replace_latest_at(&index, own).await?;

        let row = place_of_row(&self.task).filter(|_| self.plan.spec().reuse_by_row);
        let Some(row) = row else {
            return Ok(at_index);
        };
        let with_row = self.replace_latest_at(&row, own).await?;

        // A job with plain `reuse` leaves its parts only at the index.
        let is_same_row = at_index.hashes.get(ROW) == own.hashes.get(ROW);
        if is_same_row && at_index.job > with_row.job {
            return Ok(at_index);
        }
        Ok(with_row)
    }

    /// `place` is an index or a row.
    async fn replace_latest_at(&self, place: &str, own: &Parts) -> Result<Parts, StageFailure> {
        let name = [
            self.labels.cluster.as_str(),
            &self.task.job.owner,
            &self.plan.spec().name,
            place,
        ]
        .join("\0");
        let url = format!(
            "{}manifests/reuse/latest/{}",
            self.session_record.grid_prefix,
            blake3::hash(name.as_bytes())
        );
        let latest = self.stage.read_record(&url).await?;
        self.stage
            .put_object(&url, own.encode_to_vec().into())
            .await?;
        Ok(latest)
    }

    /// The changed files of the first archive that both tasks have in different versions.
    async fn changed_files(&self, latest: &Parts, own: &Parts) -> Option<String> {
        if !latest.is_earlier_than(own) {
            return None;
        }

        let (earlier, current) = own.archives.iter().find_map(|current| {
            let mut candidates = latest.archives.iter();
            let earlier = candidates.find(|earlier| earlier.path == current.path)?;
            (earlier.hash != current.hash).then_some((earlier, current))
        })?;
        let path = &current.path;
        if earlier.format() != ArchiveFormat::Tar || current.format() != ArchiveFormat::Tar {
            return Some(format!("`{path}`"));
        }

        let grid_prefix = &self.session_record.grid_prefix;
        let files = self
            .worker_stage
            .changed_files(earlier, current, grid_prefix, &self.task.job.owner)
            .await?;
        if path == PROJECT_PATH {
            return Some(files);
        }
        Some(format!("in `{path}`: {files}"))
    }
}

impl Parts {
    /// Whether these are the parts of a task of another job.
    fn is_earlier_than(&self, own: &Self) -> bool {
        ![0, own.job].contains(&self.job)
    }

    /// The names of the parts in which two tasks differ.
    fn differences(&self, latest: &Self, changed_files: Option<&str>) -> Vec<String> {
        let columns = changed_in_both(&self.columns, &latest.columns);
        let columns = Vec::from_iter(columns.take(MAX_NAMED).map(|name| format!("`{name}`")));

        let parts = changed(&self.hashes, &latest.hashes).map(|name| match changed_files {
            Some(files) if name == SHIPPED_FILES => format!("{name} ({files})"),
            _ if name == ROW && !columns.is_empty() => format!("{name} ({})", columns.join(", ")),
            _ => name.clone(),
        });
        let options = changed_in_both(&self.options, &latest.options);
        let names = parts.chain(options.cloned()).collect();

        if self.hashes.contains_key(python_calls::HEAD) {
            return python_calls::in_users_words(names);
        }
        names
    }

    fn compare(&self, latest: &Self, own_index: u64, changed_files: Option<&str>) -> String {
        if !latest.is_earlier_than(self) {
            return NO_RECORD.to_owned();
        }
        let index = latest.index.unwrap_or(own_index);
        let earlier = format!("task {}.{index}", latest.job);
        if latest.key == self.key {
            return format!(
                "the identical {earlier} left no record: it failed, was still running or published no file"
            );
        }
        let names = self.differences(latest, changed_files);
        match names.len() {
            0 if index != own_index => format!(
                "{earlier} had the same row, but left no record or differs in a secret's value or another option"
            ),
            0 => format!("it differs from {earlier} in a secret's value or another option"),
            1..=MAX_NAMED => format!("it differs from {earlier} in {}", names.join(", ")),
            all => {
                format!(
                    "it differs from {earlier} in {} and {} more",
                    names[..MAX_NAMED].join(", "),
                    all - MAX_NAMED
                )
            }
        }
    }
}

/// The names whose hashes are new or different, and then those that are gone.
fn changed<'a>(own: &'a Hashes, earlier: &'a Hashes) -> impl Iterator<Item = &'a String> {
    let different = own
        .keys()
        .filter(|name| earlier.get(*name) != own.get(*name));
    let dropped = earlier.keys().filter(|name| !own.contains_key(*name));
    different.chain(dropped)
}

/// Like [`changed`], unless one of the two has no hashes of this kind.
fn changed_in_both<'a>(own: &'a Hashes, earlier: &'a Hashes) -> impl Iterator<Item = &'a String> {
    let is_comparable = !own.is_empty() && !earlier.is_empty();
    changed(own, earlier).filter(move |_| is_comparable)
}

/// The row by which a task finds the one to compare with. A file of `--each-file` is the same under any address.
fn place_of_row(task: &Task) -> Option<String> {
    let members = client::row::members(&task.row).ok()?;
    let is_of_files = members
        .iter()
        .any(|(name, _)| [FILE, GROUP].contains(&name.as_str()));
    let is_of_results = task.job.spec.iter().any(|spec| spec.has_rows_of_results());

    if is_of_files && !is_of_results {
        return client::row::canonical_without(&task.row, &[SOURCE]).ok();
    }
    canonical_row(task)
}

/// The reason why a job can never be reused, if a part of its key has the job's id in it.
fn names_job(spec: &JobSpec) -> Option<String> {
    let command = spec
        .command
        .iter()
        .map(|text| ("its command".to_owned(), text));
    let env = spec
        .env
        .iter()
        .filter(|(name, _)| !NOT_IN_KEY.contains(&name.as_str()));
    let env = env.map(|(name, text)| (format!("the variable {name}"), text));
    let globs = spec
        .outputs
        .iter()
        .map(|output| ("an output's pattern".to_owned(), &output.glob));
    let paths = spec
        .inputs
        .iter()
        .map(|input| ("an input's path".to_owned(), &input.path));
    command.chain(env).chain(globs).chain(paths).find_map(|(part, text)| {
        let name =
            template::placeholders(text).into_iter().find(|name| ["job", task_id::PLACEHOLDER].contains(name))?;
        Some(format!("{part} contains {{{name}}}, which differs in every job; read $MILLGRID_JOB_ID instead"))
    })
}

fn hashes(task: &Task, spec: &JobSpec, versions: &Versions) -> Hashes {
    let mut parts: BTreeMap<String, blake3::Hasher> = BTreeMap::new();
    let mut add = |name: &str, part: &[u8]| {
        _ = parts
            .entry(name.to_owned())
            .or_default()
            .update(part)
            .update(b"\0")
    };
    spec.command
        .iter()
        .for_each(|word| add("its command", word.as_bytes()));
    add("its script", &spec.script);
    add(ROW, task.row.as_bytes());
    add("its queue", spec.queue.as_bytes());
    add(
        "its worker's architecture",
        std::env::consts::ARCH.as_bytes(),
    );
    spec.env
        .iter()
        .for_each(|(name, value)| add(&format!("the variable {name}"), value.as_bytes()));
    spec.files
        .iter()
        .for_each(|file| add(&format!("the input `{}`", file.path), &file.encode_to_vec()));
    spec.archives
        .iter()
        .for_each(|archive| add(SHIPPED_FILES, &archive.encode_to_vec()));
    spec.python_environment
        .iter()
        .for_each(|wanted| add("its Python environment", &wanted.encode_to_vec()));
    spec.outputs
        .iter()
        .for_each(|output| add("its output patterns", output.glob.as_bytes()));
    spec.image
        .iter()
        .for_each(|image| add("its image", &image.encode_to_vec()));
    versions
        .image
        .iter()
        .for_each(|digest| add("its image", &digest.0));
    for InputVersion {
        path,
        source,
        etag,
        executable,
        ..
    } in &versions.inputs
    {
        let path = Spelling::Tidy.of(path);
        let is_named = versions.inputs.len() <= MAX_NAMED_INPUTS;
        let name = if is_named {
            format!("the input `{path}`")
        } else {
            "its inputs".to_owned()
        };
        add(
            &name,
            format!("{path} {source} {etag} {executable}").as_bytes(),
        );
    }
    parts
        .into_iter()
        .map(|(name, hasher)| (name, short(hasher.finalize())))
        .collect()
}

fn hashes_of_columns(row: &str) -> Hashes {
    let members = client::row::members(row).unwrap_or_default();
    if members.len() > MAX_NAMED_COLUMNS {
        return Hashes::new();
    }

    members
        .into_iter()
        .map(|(name, value)| (name, short(blake3::hash(value.get().as_bytes()))))
        .collect()
}

/// Each option has a hash even if it isn't set.
fn hashes_of_options(spec: &JobSpec) -> Hashes {
    let marks = spec.outputs.iter().filter(|output| output.optional);
    let secret_names = spec
        .secrets
        .iter()
        .map(|(name, source)| format!("{name}={source}"));

    let options = [
        (
            "its constraints",
            joined(spec.constraints.iter().map(Message::encode_to_vec)),
        ),
        ("its working directory", joined([&spec.chdir])),
        (
            "its checkpoint",
            joined(spec.checkpoint.iter().map(Message::encode_to_vec)),
        ),
        (
            "its optional outputs",
            joined(marks.map(|output| &output.glob)),
        ),
        ("the sources of its secrets", joined(secret_names)),
    ];
    options.map(|(name, hash)| (name.to_owned(), hash)).into()
}

fn joined(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> u64 {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(part.as_ref()).update(b"\0");
    }
    short(hasher.finalize())
}

fn short(hash: blake3::Hash) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
}
