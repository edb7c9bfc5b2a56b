//! Selectors of jobs and tasks: `42`, `42.7`, `42.0-9`, `last`, or a job's name.

use std::{fmt, str::FromStr};

use proto::{limits::NAME_BYTES, v1::IndexRange};

use super::{Malformed, array};

/// A job by number or by name, or the caller's newest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum JobRef {
    /// The job with this number.
    Id(u64),
    /// The caller's newest job.
    Last,
    /// One of the caller's jobs with this name, which is a word of the command line and lives as long as the process.
    Name(&'static str),
}

/// A job, and the indexes of some of its tasks; none: all of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selector {
    /// The job.
    pub job: JobRef,
    /// The selected tasks; empty: the job as a whole.
    pub tasks: Vec<IndexRange>,
}

impl JobRef {
    /// Reads a number or `last`, but no name.
    pub fn numbered(text: &str) -> Result<Self, Malformed> {
        if text == "last" {
            return Ok(Self::Last);
        }
        let plain = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let id = plain
            .then(|| text.parse().ok())
            .flatten()
            .filter(|id| *id > 0);
        id.map(Self::Id)
            .ok_or_else(|| Malformed::new("not a job; give its number, e.g. `42`, or `last`"))
    }

    fn named(text: &str) -> Result<Self, Malformed> {
        if text.is_empty() || text.len() > NAME_BYTES || text.contains(char::is_control) {
            return Err(Malformed::new(
                "not a job; give its number, e.g. `42`, its name or `last`",
            ));
        }
        Ok(Self::Name(text.to_owned().leak()))
    }
}

impl Selector {
    /// Reads a number or `last`, and the indexes behind it, but no name.
    pub fn numbered(text: &str) -> Result<Self, Malformed> {
        // The AWS Batch API names a task `42:7`, and a node `42#1`.
        let (job, tasks) = text
            .split_once(['.', ':', '#'])
            .map_or((text, None), |(job, tasks)| (job, Some(tasks)));
        let tasks = tasks
            .map(array::index_ranges)
            .transpose()?
            .unwrap_or_default();
        Ok(Self {
            job: JobRef::numbered(job)?,
            tasks,
        })
    }

    /// The index, when exactly one task is selected.
    pub fn single(&self) -> Option<u64> {
        match self.tasks.as_slice() {
            [range] if range.first == range.last => Some(range.first),
            _ => None,
        }
    }
}

impl FromStr for JobRef {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        // A selector of tasks is never a name.
        if Selector::numbered(text).is_ok() {
            return Self::numbered(text);
        }
        Self::named(text)
    }
}

impl FromStr for Selector {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        if let Ok(selector) = Self::numbered(text) {
            return Ok(selector);
        }
        Ok(Self {
            job: JobRef::named(text)?,
            tasks: Vec::new(),
        })
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.job {
            JobRef::Id(id) => write!(f, "{id}")?,
            JobRef::Last => write!(f, "last")?,
            JobRef::Name(name) => write!(f, "{name}")?,
        }
        if !self.tasks.is_empty() {
            write!(f, ".{}", array::written(&self.tasks))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_are_read_and_written_alike() {
        for text in [
            "42",
            "42.7",
            "42.0-9",
            "last",
            "last.3",
            "42.0-9,12",
            "42.0-8:2",
        ] {
            let selector: Selector = text.parse().unwrap();
            assert_eq!(selector.to_string(), text);
        }
        for text in [
            "", "0", "-1", "fit", "42.", "42.x", ".7", "42.9-0", "4 2", "Last",
        ] {
            assert!(Selector::numbered(text).is_err(), "{text:?}");
        }
        for text in ["42.7", "42:7", "42#7"] {
            assert_eq!(text.parse::<Selector>().unwrap().single(), Some(7));
        }
        assert_eq!("42.7-8".parse::<Selector>().unwrap().single(), None);
    }

    #[test]
    fn any_other_word_is_a_name_as_a_whole() {
        for name in ["fit", "train.py", "fit.3", "flow/merge", "42.x", "Last"] {
            let selector: Selector = name.parse().unwrap();
            assert_eq!(selector.job, JobRef::Name(name));
            assert!(selector.tasks.is_empty());
        }
        for text in ["", "a\nb", &"x".repeat(NAME_BYTES + 1)] {
            assert!(text.parse::<Selector>().is_err(), "{text:?}");
        }
        assert!("42.7".parse::<JobRef>().is_err());
    }
}
