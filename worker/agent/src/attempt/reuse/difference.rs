//! Says why no record matches a task. A key is one hash and can't tell, so each task that runs leaves hashes of its parts,
//! and the next task with the same owner, name and index compares its own with them.
//!
//! *Invariant*: nothing here decides whether a task is reused.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use prost::Message;
use proto::{task_id, template, v1::JobSpec};
use worker_core::Task;

use super::{Lookup, NOT_IN_KEY, Versions, significant_spec};
use crate::stage::{InputVersion, StageFailure};

/// The longest that a task waits for the comparison.
const TIMEOUT: Duration = Duration::from_secs(3);
/// With more inputs, they are compared as a whole.
const MAX_NAMED_INPUTS: usize = 64;
/// The most differences that are named.
const MAX_NAMED: usize = 3;
const NO_RECORD: &str = "no identical task has published outputs before";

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
}

impl Lookup {
    /// The reason why there is no record under `key`.
    pub(super) async fn explain_miss(&self, key: &Bytes, versions: &Versions) -> String {
        if let Some(reason) = names_job(self.plan.spec()) {
            return reason;
        }
        let Ok(spec) = significant_spec(&self.task) else {
            return NO_RECORD.to_owned();
        };
        let own = Parts {
            job: self.task.key.job,
            key: key.clone(),
            hashes: hashes(&self.task, &spec, versions),
        };
        match tokio::time::timeout(TIMEOUT, self.replace_latest(&own)).await {
            Ok(Ok(latest)) => own.compare(&latest, self.task.index),
            Ok(Err(failure)) if !failure.retryable => {
                format!("the worker can't store records for reuse: {failure}")
            }
            Ok(Err(_)) | Err(_) => NO_RECORD.to_owned(),
        }
    }

    async fn replace_latest(&self, own: &Parts) -> Result<Parts, StageFailure> {
        let index = self.task.index.to_string();
        let name = [
            self.labels.cluster.as_str(),
            &self.task.job.owner,
            &self.plan.spec().name,
            &index,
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
}

impl Parts {
    fn compare(&self, latest: &Self, index: u64) -> String {
        if [0, self.job].contains(&latest.job) {
            return NO_RECORD.to_owned();
        }
        let earlier = format!("task {}.{index}", latest.job);
        if latest.key == self.key {
            return format!(
                "the identical {earlier} left no record: it failed, was still running or published no file"
            );
        }
        let changed = self
            .hashes
            .iter()
            .filter(|(name, hash)| latest.hashes.get(*name) != Some(*hash));
        let dropped = latest
            .hashes
            .iter()
            .filter(|(name, _)| !self.hashes.contains_key(*name));
        let names: Vec<&str> = changed
            .chain(dropped)
            .map(|(name, _)| name.as_str())
            .collect();
        match names.len() {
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

fn hashes(task: &Task, spec: &JobSpec, versions: &Versions) -> BTreeMap<String, u64> {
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
    add("its row", task.row.as_bytes());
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
        .for_each(|archive| add("its shipped files", &archive.encode_to_vec()));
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
    let short = |hasher: blake3::Hasher| {
        u64::from_le_bytes(std::array::from_fn(|at| hasher.finalize().as_bytes()[at]))
    };
    parts
        .into_iter()
        .map(|(name, hasher)| (name, short(hasher)))
        .collect()
}
