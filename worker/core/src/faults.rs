//! The findings of the worker's health checks, and the tasks that each affects.

use proto::v1::{FaultKind, JobSpec, WorkerFault};

use crate::Task;

/// A failed health check.
#[derive(Debug, Clone, PartialEq)]
pub struct Fault {
    /// What the grid is told.
    pub report: WorkerFault,
    /// Of a share: the absolute paths and the names of mounts by which a job can refer to it.
    pub names: Vec<String>,
}

impl From<WorkerFault> for Fault {
    fn from(report: WorkerFault) -> Self {
        Self {
            report,
            names: Vec::new(),
        }
    }
}

impl Fault {
    /// Whether a task needs what has failed. `None` stands for a task that a previous agent has started.
    pub(crate) fn affects(&self, task: Option<&Task>) -> bool {
        if self.report.blocks_all_tasks() {
            return true;
        }
        let Some(task) = task else {
            return false;
        };
        let Some(spec) = &task.job.spec else {
            return false;
        };

        if self.report.kind() == FaultKind::S3 {
            return needs_s3(spec);
        }
        self.names
            .iter()
            .any(|name| refers_to(spec, &task.row, name))
    }
}

/// Logs don't count: the worker keeps and serves them until S3 takes them.
fn needs_s3(spec: &JobSpec) -> bool {
    let mut sources = spec.inputs.iter().map(|input| &input.source);
    let has_stored_input = sources.any(|source| !source.starts_with("https://"));
    let image = spec.image.as_ref();
    let has_stored_image = image.is_some_and(|image| image.reference.starts_with("s3://"));

    has_stored_input
        || has_stored_image
        || !spec.outputs.is_empty()
        || !spec.archives.is_empty()
        || spec.checkpoint.is_some()
        || spec.wants_reuse()
}

/// Whether a task mounts a share, or has its path anywhere in its texts.
fn refers_to(spec: &JobSpec, row: &str, name: &str) -> bool {
    let mut sources = spec.mounts.iter().map(|mount| mount.source.as_str());
    if !name.starts_with('/') {
        return sources.any(|source| source.split('/').next() == Some(name));
    }

    let script = String::from_utf8_lossy(&spec.script);
    let image = spec.image.as_ref().map_or("", |image| &image.reference);
    let of_nodes = spec
        .node_overrides
        .iter()
        .flat_map(|node| node.command.iter().chain(node.env.values()));
    let words = spec.command.iter().chain(spec.env.values()).chain(of_nodes);

    [spec.chdir.as_str(), row, &script, image]
        .into_iter()
        .chain(sources)
        .chain(words.map(String::as_str))
        .any(|text| contains_path(text, name))
}

/// Whether a text has this absolute path or one below it, other than as a part of another path or of a URL.
fn contains_path(text: &str, path: &str) -> bool {
    let is_of_name = |character: char| character.is_alphanumeric() || "._-~".contains(character);

    text.match_indices(path).any(|(start, _)| {
        let before = &text[..start];
        let after = &text[start + path.len()..];

        !before.ends_with(is_of_name) && !before.ends_with(":/") && !after.starts_with(is_of_name)
    })
}

#[cfg(test)]
mod tests {
    use proto::v1::Mount;

    use super::*;

    #[test]
    fn a_path_counts_only_as_a_whole() {
        for (text, is_found) in [
            ("/data", true),
            ("cat '/data/a b'", true),
            ("--in=/data/a", true),
            ("/bin:/data/bin", true),
            ("file:///data/a", true),
            ("/database /data", true),
            ("/data-old", false),
            ("/home/data", false),
            ("./data", false),
            ("s3://data/a", false),
        ] {
            assert_eq!(contains_path(text, "/data"), is_found, "{text}");
        }
    }

    #[test]
    fn the_name_of_a_mount_counts_only_in_mounts() {
        let spec = JobSpec {
            command: vec!["tools".to_owned()],
            mounts: vec![Mount {
                source: "data/a".to_owned(),
                ..Mount::default()
            }],
            ..JobSpec::default()
        };

        assert!(refers_to(&spec, "", "data"));
        assert!(!refers_to(&spec, "", "tools"));
    }
}
