//! S3, as `millgrid cp` uses it. Endpoint, region and credentials are those of the AWS SDK's own environment.

use std::{env, error::Error, fmt, io::Write, os::unix::fs::PermissionsExt, path::Path};

use aws_sdk_s3::{
    Client,
    error::ProvideErrorMetadata,
    primitives::{ByteStream, Length},
    types::{CompletedMultipartUpload, CompletedPart},
};
use futures::{StreamExt, TryStreamExt, stream};

use crate::failure::Failure;

/// Files above this size go up in parts.
const PART_BYTES: u64 = 32 << 20;
/// An upload has at most so many parts, by S3's rules.
const MAX_PARTS: u64 = 10_000;
/// Parts on their way at once.
const PARALLEL: usize = 4;

/// `s3://bucket/key`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    /// The bucket.
    pub bucket: String,
    /// The key; empty or with a `/` at its end: a prefix.
    pub key: String,
}

impl Location {
    /// Parses an S3 URL; `None` for any other location.
    pub fn parse(text: &str) -> Result<Option<Self>, Failure> {
        let Some(rest) = text.strip_prefix("s3://") else { return Ok(None) };
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        if bucket.is_empty() {
            return Err(Failure::usage("", format!("`{text}` has no bucket")).hint("write `s3://bucket/key`"));
        }
        Ok(Some(Self { bucket: bucket.to_owned(), key: key.to_owned() }))
    }

    /// Whether the location is a prefix rather than one object.
    pub fn is_prefix(&self) -> bool {
        self.key.is_empty() || self.key.ends_with('/')
    }

    /// A key below this prefix.
    pub fn join(&self, name: &str) -> Self {
        let separator = if self.is_prefix() { "" } else { "/" };
        Self { bucket: self.bucket.clone(), key: format!("{}{separator}{name}", self.key) }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}/{}", self.bucket, self.key)
    }
}

/// A connection to S3.
pub struct Store {
    client: Client,
}

impl Store {
    /// A client configured by the environment, or else by `fallback`; it connects on first use.
    pub async fn connect(fallback: Option<millgrid_aws::Access>) -> Self {
        let own = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"].iter().any(|name| env::var_os(name).is_some());
        let access = fallback.filter(|_| !own);
        Self { client: millgrid_aws::connect(access.unwrap_or_default()).await }
    }

    /// Whether S3 answers and knows the credentials. They need no right for that.
    pub async fn greet(&self) -> Result<(), Failure> {
        match self.client.list_buckets().max_buckets(1).send().await {
            Err(error) if !matches!(error.code(), Some("AccessDenied" | "NotImplemented")) => {
                Err(Failure::local(error.code().map_or_else(|| with_causes(&error), str::to_owned)))
            }
            _ => Ok(()),
        }
    }

    /// Writes a small object.
    pub async fn write(&self, to: &Location, bytes: Vec<u8>) -> Result<(), Failure> {
        let put = self.client.put_object().bucket(&to.bucket).key(&to.key).body(bytes.into());
        put.send().await.map(drop).map_err(|error| failure(&error, "write", to))
    }

    /// Deletes an object.
    pub async fn delete(&self, at: &Location) -> Result<(), Failure> {
        let delete = self.client.delete_object().bucket(&at.bucket).key(&at.key);
        delete.send().await.map(drop).map_err(|error| failure(&error, "delete", at))
    }

    /// Copies a file up.
    pub async fn put(&self, file: &Path, to: &Location) -> Result<(), Failure> {
        let size = std::fs::metadata(file).map_err(|error| Failure::file("read", file, &error))?.len();
        if size > PART_BYTES {
            return self.put_parts(file, size, to).await;
        }
        let body = ByteStream::from_path(file).await.map_err(|error| unreadable(file, &error))?;
        let put = self.client.put_object().bucket(&to.bucket).key(&to.key).body(body);
        put.send().await.map_err(|error| failure(&error, "write", to))?;
        Ok(())
    }

    async fn put_parts(&self, file: &Path, size: u64, to: &Location) -> Result<(), Failure> {
        let begin = self.client.create_multipart_upload().bucket(&to.bucket).key(&to.key);
        let upload = begin.send().await.map_err(|error| failure(&error, "write", to))?;
        let id = upload.upload_id().unwrap_or_default();
        match self.parts(file, size, to, id).await {
            Ok(parts) => {
                let done = CompletedMultipartUpload::builder().set_parts(Some(parts)).build();
                let complete = self.client.complete_multipart_upload().bucket(&to.bucket).key(&to.key).upload_id(id);
                complete.multipart_upload(done).send().await.map_err(|error| failure(&error, "write", to))?;
                Ok(())
            }
            Err(failed) => {
                // Parts of an upload that is never completed cost money; the first failure is what is told.
                let abort = self.client.abort_multipart_upload().bucket(&to.bucket).key(&to.key).upload_id(id);
                let _ = abort.send().await;
                Err(failed)
            }
        }
    }

    async fn parts(&self, file: &Path, size: u64, to: &Location, id: &str) -> Result<Vec<CompletedPart>, Failure> {
        let part_bytes = PART_BYTES.max(size.div_ceil(MAX_PARTS));
        let parts = (0..size.div_ceil(part_bytes)).map(|number| async move {
            let offset = number * part_bytes;
            let length = part_bytes.min(size - offset);
            let read = ByteStream::read_from().path(file).offset(offset).length(Length::Exact(length)).build().await;
            let body = read.map_err(|error| unreadable(file, &error))?;
            let number = number as i32 + 1;
            let put = self.client.upload_part().bucket(&to.bucket).key(&to.key).upload_id(id).part_number(number);
            let put = put.body(body).send().await.map_err(|error| failure(&error, "write", to))?;
            Ok::<_, Failure>(CompletedPart::builder().part_number(number).set_e_tag(put.e_tag).build())
        });
        stream::iter(parts).buffered(PARALLEL).try_collect().await
    }

    /// Copies an object down, and returns its ETag. The file appears whole, under its name, or not at all.
    pub async fn get(&self, from: &Location, file: &Path) -> Result<Option<String>, Failure> {
        let got = self.client.get_object().bucket(&from.bucket).key(&from.key).send().await;
        let mut got = got.map_err(|error| failure(&error, "read", from))?;
        let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let unwritable = |error: &std::io::Error| Failure::file("write", file, error);
        std::fs::create_dir_all(folder).map_err(|error| unwritable(&error))?;
        // A temporary file is its owner's alone; what is copied is as readable as any new file.
        let as_new = std::fs::Permissions::from_mode(0o666);
        let partial = tempfile::Builder::new().permissions(as_new).tempfile_in(folder);
        let mut partial = partial.map_err(|error| unwritable(&error))?;
        while let Some(piece) = got.body.try_next().await.map_err(|error| broken_off(from, &error))? {
            partial.write_all(&piece).map_err(|error| unwritable(&error))?;
        }
        partial.persist(file).map_err(|error| unwritable(&error.error))?;
        Ok(got.e_tag)
    }

    /// A small object, whole.
    pub async fn read(&self, from: &Location) -> Result<Vec<u8>, Failure> {
        let got = self.client.get_object().bucket(&from.bucket).key(&from.key).send().await;
        let got = got.map_err(|error| failure(&error, "read", from))?;
        let body = got.body.collect().await.map_err(|error| broken_off(from, &error))?;
        Ok(body.to_vec())
    }

    /// All objects below a prefix.
    pub async fn list(&self, prefix: &Location) -> Result<Vec<Location>, Failure> {
        let list = self.client.list_objects_v2().bucket(&prefix.bucket).prefix(&prefix.key);
        let mut pages = list.into_paginator().send();
        let mut objects = Vec::new();
        while let Some(page) = pages.next().await {
            let page = page.map_err(|error| failure(&error, "list", prefix))?;
            let keys = page.contents().iter().filter_map(|object| object.key());
            objects.extend(keys.map(|key| Location { bucket: prefix.bucket.clone(), key: key.to_owned() }));
        }
        Ok(objects)
    }
}

fn unreadable(file: &Path, error: &dyn Error) -> Failure {
    Failure::local(format!("can't read `{}`: {error}", file.display()))
        .hint("check that the file is readable, and that nothing changes it meanwhile")
}

fn broken_off(from: &Location, error: &dyn Error) -> Failure {
    Failure::local(format!("can't read {from}: {error}")).hint("the download was interrupted; run the command again")
}

fn failure<E: ProvideErrorMetadata + Error + 'static>(error: &E, what: &str, at: &Location) -> Failure {
    match error.code() {
        Some("NoSuchKey" | "NotFound") => Failure::not_found(format!("there is no object {at}")).hint("check the key; a prefix needs a trailing `/`"),
        Some("NoSuchBucket") => Failure::not_found(format!("there is no bucket `{}`", at.bucket)).hint("check its name, and that AWS_ENDPOINT_URL_S3 and AWS_REGION are those of this grid"),
        Some(code @ ("AccessDenied" | "InvalidAccessKeyId" | "SignatureDoesNotMatch")) => {
            Failure::denied(format!("can't {what} {at}: {code}")).hint("S3 is called with your own credentials: check AWS_PROFILE or AWS_ACCESS_KEY_ID, and the bucket's policy")
        }
        _ => Failure::local(format!("can't {what} {at}: {}", with_causes(error)))
            .hint("AWS_ENDPOINT_URL_S3, AWS_REGION and credentials come from the environment; `eval \"$(millgrid dev env)\"` sets them for a local grid"),
    }
}

/// An error and all its causes, in one line for people.
fn with_causes(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_are_buckets_and_keys() {
        let parse = |text: &str| Location::parse(text).unwrap();
        assert_eq!(parse("file"), None);
        let prefix = parse("s3://b/in/").unwrap();
        assert!(prefix.is_prefix() && parse("s3://b").unwrap().is_prefix());
        assert_eq!(prefix.join("x").to_string(), "s3://b/in/x");
        assert_eq!(parse("s3://b/in").unwrap().join("x").to_string(), "s3://b/in/x");
        assert!(Location::parse("s3:///k").is_err());
    }
}
