//! Where a task's result came from: the versions of its inputs, and the checkpoint that it resumed.

use std::collections::BTreeMap;

use proto::v1;
use serde::{Deserialize, Serialize};

use super::{some, text};
use crate::terminal;

/// The tasks and the mixed inputs that a sentence names.
const NAMED_TASKS: usize = 5;
const NAMED_INPUTS: usize = 3;
/// The versions of one input that a sentence names.
const NAMED_VERSIONS: usize = 3;

/// The provenance of one attempt's outputs, as JSON has it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Provenance {
    /// The attempt that published the outputs.
    pub attempt: u32,
    /// The inputs from S3, the web and other jobs; empty if there were none, or none were recorded.
    pub inputs: Vec<InputVersion>,
    /// The number of further inputs, for which the record had no room.
    pub omitted_input_count: u64,
    /// The number of outputs that are inputs which the task didn't change.
    pub unchanged_input_count: u32,
    /// The attempt whose checkpoint was restored.
    pub resumed_attempt: Option<u32>,
    /// That attempt's revision, if it had another project, another image or other variables.
    pub resumed_other_revision: Option<u32>,
}

/// The version of an object, a prefix or a file from the web that a task read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InputVersion {
    /// The path in the task's directory.
    pub path: String,
    /// The source.
    pub url: String,
    /// The ETag; for a prefix a hash of its objects, and for the web `sha256:HEX`.
    pub etag: String,
    /// The version's id, in a bucket with versioning.
    pub version_id: Option<String>,
    /// The size in bytes.
    pub size: u64,
    /// The job that published the object, for a `job:` input.
    pub job_id: Option<u64>,
}

impl Provenance {
    /// The provenance of each task of a page, by its index.
    pub fn of_page(page: &v1::ListResultsResponse) -> BTreeMap<u64, Self> {
        let unknown = v1::Provenance::default();

        let mut tasks = BTreeMap::new();
        for task in &page.tasks {
            let position = task.provenance.map(|position| position as usize);
            let record = position.and_then(|position| page.provenances.get(position));
            tasks.insert(task.index, Self::new(task, record.unwrap_or(&unknown)));
        }
        tasks
    }

    fn new(task: &v1::PublishingTask, record: &v1::Provenance) -> Self {
        Self {
            attempt: task.attempt,
            inputs: record.inputs.iter().map(InputVersion::new).collect(),
            omitted_input_count: record.omitted_input_count,
            unchanged_input_count: task.unchanged_input_count,
            resumed_attempt: some(record.resumed_attempt),
            resumed_other_revision: record.resumed_other_revision,
        }
    }

    /// The lines that a task's screen adds for its inputs.
    pub fn lines(&self) -> Vec<String> {
        let mut words: Vec<String> = self.inputs.iter().map(InputVersion::words).collect();
        words.extend(some(self.omitted_input_count).map(|count| format!("and {count} more")));

        let line = |words: &String| format!("  input     {}", terminal::one_line(words));
        words.iter().map(line).collect()
    }
}

impl InputVersion {
    fn new(input: &v1::InputVersion) -> Self {
        Self {
            path: input.path.clone(),
            url: input.url.clone(),
            etag: input.etag.clone(),
            version_id: text(&input.version_id),
            size: input.size,
            job_id: some(input.job_id),
        }
    }

    fn words(&self) -> String {
        let version = match &self.version_id {
            Some(id) => format!("version {id}"),
            None => format!("etag {}", self.etag),
        };
        format!(
            "{}   {}   {} bytes   {version}",
            self.path, self.url, self.size
        )
    }
}

/// A sentence for each of the first few inputs of which these tasks read different versions. Outputs of jobs are left out,
/// because their readers are reported as out of date.
pub fn mixed_inputs(tasks: &BTreeMap<u64, Provenance>) -> Vec<String> {
    let mut readers: BTreeMap<&str, BTreeMap<&str, Vec<u64>>> = BTreeMap::new();
    for (index, provenance) in tasks {
        for input in &provenance.inputs {
            // A web URL is listed without its query, and the job fixes its content by a checksum.
            if input.job_id.is_none() && input.url.starts_with("s3://") {
                let versions = readers.entry(&input.url).or_default();
                versions.entry(&input.etag).or_default().push(*index);
            }
        }
    }

    let mut sentences = Vec::new();
    for (url, versions) in readers {
        if versions.len() < 2 || sentences.len() == NAMED_INPUTS {
            continue;
        }

        let mut groups: Vec<Vec<u64>> = versions.into_values().collect();
        groups.iter_mut().for_each(Vec::dedup);
        groups.sort();
        let named = groups.iter().take(NAMED_VERSIONS);
        let named: Vec<String> = named.map(|indexes| named_tasks(indexes)).collect();
        sentences.push(format!(
            "its results mix {} versions of `{}`: {}",
            groups.len(),
            terminal::one_line(url),
            named.join(" versus ")
        ));
    }
    sentences
}

/// `task 7`, `tasks 7, 8` or `tasks 1, 2, 3, 4, 5 and 9 more`.
pub fn named_tasks(indexes: &[u64]) -> String {
    let plural = if indexes.len() == 1 { "" } else { "s" };
    let named: Vec<String> = indexes
        .iter()
        .take(NAMED_TASKS)
        .map(u64::to_string)
        .collect();
    let more = some(indexes.len() - named.len()).map(|count| format!(" and {count} more"));

    format!(
        "task{plural} {}{}",
        named.join(", "),
        more.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mixed(reads: &[(&str, &str, Option<u64>)]) -> Vec<String> {
        let task = |&(url, etag, job_id): &(&str, &str, Option<u64>)| Provenance {
            inputs: vec![InputVersion {
                url: url.to_owned(),
                etag: etag.to_owned(),
                job_id,
                ..InputVersion::default()
            }],
            ..Provenance::default()
        };
        mixed_inputs(&(0..).zip(reads.iter().map(task)).collect())
    }

    #[test]
    fn only_different_versions_of_one_object_are_a_mix() {
        let model = |etag| ("s3://b/model", etag, None);
        assert_eq!(
            mixed(&[model("z"), model("a"), model("z")]),
            ["its results mix 2 versions of `s3://b/model`: tasks 0, 2 versus task 1"]
        );

        assert!(mixed(&[model("a"), model("a"), ("s3://b/other", "b", None)]).is_empty());
        assert!(mixed(&[("s3://b/out", "a", Some(4)), ("s3://b/out", "b", Some(4))]).is_empty());
    }
}
