//! Job IDs, the names of definitions, and ARNs.

use std::{fmt, str::FromStr};

use super::error::{ApiResult, ensure};

/// A Batch job ID: `42`, an array's child `42:3`, or a node `42#1`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobId {
    pub job: u64,
    pub part: Part,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    Whole,
    Child(u64),
    Node(u64),
}

impl JobId {
    pub fn whole(job: u64) -> Self {
        Self {
            job,
            part: Part::Whole,
        }
    }

    /// Reads an ID or a job's ARN.
    pub fn parse(text: &str) -> Option<Self> {
        let text = resource_name(text, "job");
        let (job, part) = match (text.split_once(':'), text.split_once('#')) {
            (Some((job, index)), _) => (job, Part::Child(index.parse().ok()?)),
            (_, Some((job, index))) => (job, Part::Node(index.parse().ok()?)),
            _ => (text, Part::Whole),
        };
        Some(Self {
            job: job.parse().ok()?,
            part,
        })
    }

    pub fn index(self) -> Option<u64> {
        match self.part {
            Part::Whole => None,
            Part::Child(index) | Part::Node(index) => Some(index),
        }
    }
}

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.part {
            Part::Whole => write!(f, "{}", self.job),
            Part::Child(index) => write!(f, "{}:{index}", self.job),
            Part::Node(index) => write!(f, "{}#{index}", self.job),
        }
    }
}

/// `NAME`, `NAME:REVISION`, or the ARN of either.
#[derive(Debug, Clone)]
pub struct DefinitionRef {
    pub name: String,
    /// 0 if none is named.
    pub revision: u32,
}

impl FromStr for DefinitionRef {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = resource_name(text, "job-definition");
        let (name, revision) = match text.split_once(':') {
            Some((name, revision)) => (
                name,
                revision
                    .parse::<u32>()
                    .ok()
                    .filter(|revision| *revision > 0),
            ),
            None => (text, Some(0)),
        };
        let revision = revision
            .filter(|_| is_name(name))
            .ok_or("must be NAME, NAME:REVISION or a definition's ARN")?;
        Ok(Self {
            name: name.to_owned(),
            revision,
        })
    }
}

/// The name in an ARN of this kind, whatever its region and account. Any other text is a name already.
pub fn resource_name<'a>(text: &'a str, kind: &str) -> &'a str {
    let resource = text
        .strip_prefix("arn:")
        .and_then(|rest| rest.splitn(5, ':').nth(4));
    resource
        .and_then(|resource| resource.strip_prefix(kind)?.strip_prefix('/'))
        .unwrap_or(text)
}

/// Checks the name of a job or a definition.
pub fn check_name(field: &str, name: &str) -> ApiResult<()> {
    ensure(
        is_name(name),
        field,
        "must have 1 to 128 letters, digits, hyphens and underscores",
    )
}

fn is_name(name: &str) -> bool {
    (1..=128).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// Matches one of AWS Batch's patterns, whose only wildcard is a final `*`.
pub fn matches_glob(pattern: &str, text: &str) -> bool {
    pattern
        .strip_suffix('*')
        .map_or(pattern == text, |prefix| text.starts_with(prefix))
}
