//! The directories that a worker's operator lists for jobs to mount, and the labels by which jobs find such workers.

use crate::{
    limits,
    v1::{Constraint, Mount},
};

/// A worker has the labels `mount:NAME` and `mount:/PATH` for each directory that it lists.
pub const LABEL_PREFIX: &str = "mount:";
/// The label of a pool's future worker while its mounts are unknown. It matches every mount, and no real worker has it.
pub const UNKNOWN_LABEL: &str = "mount:*";
/// The longest name of a worker's mount, in bytes.
const MAX_NAME_BYTES: usize = 64;

/// Whether a worker's mount can have this name.
pub fn is_name(text: &str) -> bool {
    text.len() <= MAX_NAME_BYTES
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

impl Mount {
    /// The constraint that keeps the job to workers that list the source; `None` for an empty source, which needs none.
    ///
    /// # Errors
    /// The reason why the source is malformed.
    pub fn constraint(&self) -> Result<Option<Constraint>, &'static str> {
        if self.source.is_empty() {
            return Ok(None);
        }
        if self.source.contains(char::is_control) || self.source.split('/').any(|part| part == "..")
        {
            return Err("a mount's source can't contain `..` or control characters");
        }
        let mut labels = match self.source.split('/').next().unwrap_or_default() {
            "" => labels_of_ancestors(&self.source),
            name if is_name(name) => vec![format!("{LABEL_PREFIX}{name}")],
            _ => Vec::new(),
        };
        let label = labels
            .pop()
            .ok_or("a mount's source must be NAME, NAME/PATH or an absolute path other than `/`")?;
        labels.push(UNKNOWN_LABEL.to_owned());
        Ok(Some(Constraint {
            label,
            or_labels: labels,
            ..Constraint::default()
        }))
    }
}

/// The labels of a path and of the directories above it, outermost first.
fn labels_of_ancestors(path: &str) -> Vec<String> {
    let parts = path.split('/').filter(|part| !matches!(*part, "" | "."));
    let labels = parts.scan(LABEL_PREFIX.to_owned(), |label, part| {
        label.extend(["/", part]);
        (label.len() <= limits::LABEL_BYTES).then(|| label.clone())
    });
    labels.take(limits::CONSTRAINT_VALUES).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_needs_its_name_or_a_directory_above_it() {
        for (source, expected) in [
            ("", Some("")),
            ("data/a/b", Some("mount:data|mount:*")),
            ("//mnt/./efs/", Some("mount:/mnt/efs|mount:/mnt|mount:*")),
            ("/", None),
            ("./data", None),
            ("*", None),
            ("data/../etc", None),
        ] {
            let found = Mount {
                source: source.into(),
                ..Mount::default()
            }
            .constraint()
            .ok();
            assert_eq!(
                found
                    .map(|one| one.map(|one| one.text()).unwrap_or_default())
                    .as_deref(),
                expected,
                "{source}"
            );
        }
    }
}
