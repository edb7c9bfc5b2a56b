//! Warns at the submit when two tasks would publish the same key. Names that a wildcard matches aren't known yet; the grid
//! reports those overwrites when they happen.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
};

use cli_base::view::warning;
use proto::{
    task_id, template,
    v1::{JobSpec, Output},
};
use serde_json::Value;

/// The most keys that are remembered. Later tasks are compared with these alone.
const MAX_KEYS: usize = 1 << 20;

/// Compares the keys of a job's tasks, one task at a time.
#[derive(Debug, Default)]
pub struct Overwrites {
    /// The name and the prefix of each output whose key may be the same for two tasks.
    outputs: Vec<(String, String)>,
    /// The first task with each key, by the key's hash.
    tasks: HashMap<u64, u64>,
    hasher: RandomState,
    warning: Option<String>,
}

impl Overwrites {
    /// Starts a comparison without tasks.
    pub fn new(spec: &JobSpec) -> Self {
        Self {
            outputs: spec
                .outputs
                .iter()
                .filter(|output| !output.to_grid)
                .filter_map(name_and_prefix)
                .collect(),
            ..Self::default()
        }
    }

    /// The warning for an array without rows.
    pub fn of_array(spec: &JobSpec) -> Option<String> {
        let mut overwrites = Self::new(spec);
        let ranges = &spec
            .array
            .as_ref()
            .filter(|array| array.rows.is_none())?
            .ranges;
        let indexes = ranges
            .iter()
            .flat_map(|range| (0..range.count()).map(|step| range.first + step * range.stride()));
        indexes
            .take(2)
            .for_each(|index| overwrites.add(index, "null"));
        overwrites.warning()
    }

    /// Adds a task and its row, which is JSON.
    pub fn add(&mut self, index: u64, row: &str) {
        if self.outputs.is_empty() || self.warning.is_some() {
            return;
        }
        let row: Value = serde_json::from_str(row).unwrap_or_default();
        for (name, prefix) in &self.outputs {
            let [name, prefix] = [name, prefix]
                .map(|text| template::fill(text, |placeholder| value(&row, placeholder)));
            let key = self.hasher.hash_one(format!("{prefix}{name}"));
            if let Some(other) = self.tasks.get(&key).filter(|other| **other != index) {
                self.warning = Some(format!(
                    "tasks {other} and {index} both publish `{name}` to {prefix}, where files of the same name overwrite \
                     each other; put {{index}} into the prefix"
                ));
                return;
            }
            if self.tasks.len() < MAX_KEYS {
                self.tasks.insert(key, index);
            }
        }
    }

    /// The warning, if two of the tasks share a key.
    pub fn warning(&mut self) -> Option<String> {
        let text = self.warning.take()?;
        Some(warning::SAME_KEY.tag(text))
    }
}

/// The warning for a destination that looks like a file's key. It is a prefix, to which the file's name is appended.
pub fn doubled_name(Output { glob, prefix, .. }: &Output) -> Option<String> {
    let (directory, last) = prefix.strip_prefix("s3://")?.rsplit_once('/')?;
    let name = glob.trim_end_matches('/').rsplit('/').next()?;
    let is_extension = |text: &str| !text.is_empty() && text.chars().all(char::is_alphanumeric);
    if last != name
        && !last
            .rsplit_once('.')
            .is_some_and(|(_, extension)| is_extension(extension))
    {
        return None;
    }
    let (name, better) = if glob.ends_with('/') {
        ("FILE", format!("{prefix}/"))
    } else {
        (name, format!("s3://{directory}/"))
    };
    Some(warning::DOUBLED_NAME.tag(format!(
        "warning: `{glob}` will be published as {prefix}{name}, because the destination is a prefix; you may mean {better}"
    )))
}

/// The templates of a required output's key, if it has no wildcard and doesn't name its task.
fn name_and_prefix(
    Output {
        glob,
        prefix,
        optional,
        ..
    }: &Output,
) -> Option<(String, String)> {
    let has_wildcard = template::fill(glob, |_| Some(String::new())).contains(['*', '?', '[', '{']);
    // The directories in front of the name are no part of the key.
    let name = glob
        .rsplit('/')
        .next()
        .filter(|name| !name.is_empty() && !has_wildcard && !optional)?;
    let mut placeholders = [name, prefix.as_str()]
        .into_iter()
        .flat_map(template::placeholders);
    let names_task =
        placeholders.any(|placeholder| ["index", task_id::PLACEHOLDER].contains(&placeholder));
    (!names_task).then(|| (name.to_owned(), prefix.clone()))
}

/// The value that a row gives a placeholder; `None` for one that is the same in all tasks.
fn value(row: &Value, placeholder: &str) -> Option<String> {
    let value = match placeholder {
        "job" | "attempt" => return None,
        "line" if row.is_string() => row,
        name => name
            .strip_prefix("row.")
            .and_then(|column| row.get(column))
            .or_else(|| row.get(name))?,
    };
    Some(
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_two_tasks_share_is_found() {
        let rows = [
            r#"{"lr":0.1,"seed":"1"}"#,
            r#"{"lr":0.2,"seed":"1"}"#,
            r#"{"lr":0.1,"seed":"2"}"#,
        ];
        for (glob, prefix, expected) in [
            (
                "n.txt",
                "s3://b/{job}/",
                Some("tasks 0 and 1 both publish `n.txt` to s3://b/{job}/,"),
            ),
            (
                "out/{index}/n.txt",
                "s3://b/",
                Some("tasks 0 and 1 both publish `n.txt` to s3://b/,"),
            ),
            (
                "n.txt",
                "s3://b/{lr}/",
                Some("tasks 0 and 2 both publish `n.txt` to s3://b/0.1/,"),
            ),
            ("{row.seed}.txt", "s3://b/{lr}/", None),
            ("{index}.txt", "s3://b/", None),
            ("n.txt", "s3://b/{task.id}/", None),
            ("*.txt", "s3://b/", None),
            ("out/", "s3://b/", None),
        ] {
            let outputs = vec![Output {
                glob: glob.into(),
                prefix: prefix.into(),
                ..Output::default()
            }];
            let mut overwrites = Overwrites::new(&JobSpec {
                outputs,
                ..JobSpec::default()
            });
            (0..)
                .zip(rows)
                .for_each(|(index, row)| overwrites.add(index, row));
            let warning = overwrites.warning();
            assert_eq!(
                warning
                    .as_deref()
                    .and_then(|text| text.split(" where").next()),
                expected,
                "{glob} {prefix}"
            );
        }
    }
}
