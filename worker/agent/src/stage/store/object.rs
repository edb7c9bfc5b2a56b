//! `s3://bucket/key`.

use std::fmt;

use proto::{
    folders::Use,
    v1::{Folders, ManifestEntry},
};

use crate::stage::{StageFailure, input::web};

/// A bucket and a key, or a prefix of keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::stage) struct ObjectUrl {
    pub bucket: String,
    /// The key; empty only for a prefix.
    pub key: String,
}

impl ObjectUrl {
    pub fn parse(url: &str) -> Result<ObjectUrl, StageFailure> {
        let (bucket, key) = url
            .strip_prefix("s3://")
            .and_then(|rest| rest.split_once('/'))
            .filter(|(bucket, _)| !bucket.is_empty())
            .ok_or_else(|| {
                StageFailure::permanent(
                    &web::name(url),
                    "not an address of the form s3://BUCKET/KEY",
                )
            })?;
        Ok(ObjectUrl {
            bucket: bucket.into(),
            key: key.into(),
        })
    }

    /// The object that a manifest's entry names.
    pub fn of_entry(entry: &ManifestEntry) -> ObjectUrl {
        ObjectUrl {
            bucket: entry.bucket.clone(),
            key: entry.key.clone(),
        }
    }

    /// Whether the object is among this job's results in the grid's place. The cluster's id isn't compared, because a job
    /// keeps its place when a restore changes that.
    pub fn is_result_of(&self, job: u64, grid_prefix: &str) -> bool {
        let url = self.to_string();
        let area = format!("{grid_prefix}{}", proto::results::PUBLISHED);
        let found = url
            .strip_prefix(&area)
            .and_then(|rest| rest.split('/').nth(2));
        found == Some(&job.to_string())
            && Folders {
                limited: true,
                write: vec![area],
                ..Folders::default()
            }
            .allow(Use::Write, &url)
    }

    /// Refuses the grid's own objects: the logs and results of others.
    pub fn check_free(&self, grid_prefix: &str) -> Result<(), StageFailure> {
        let url = self.to_string();
        match proto::reserved::is_reserved(grid_prefix, &url) {
            true => Err(StageFailure::permanent(
                &url,
                "is among the grid's own objects; use another prefix",
            )),
            false => Ok(()),
        }
    }
}

impl fmt::Display for ObjectUrl {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "s3://{}/{}", self.bucket, self.key)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn an_address_has_a_bucket_and_a_key() {
        let url = ObjectUrl::parse("s3://dev/a/b=c d").unwrap();
        assert_eq!((url.bucket.as_str(), url.key.as_str()), ("dev", "a/b=c d"));
        assert_eq!(url.to_string(), "s3://dev/a/b=c d");
        for wrong in ["dev/a", "s3://dev", "s3:///a", "https://dev/a"] {
            assert!(!ObjectUrl::parse(wrong).unwrap_err().retryable, "{wrong}");
        }
    }
}
