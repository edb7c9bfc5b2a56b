//! The probe's requests. Objects are named relative to its prefix.

use std::{error::Error, time::Duration};

use aws_sdk_s3::{
    Client,
    error::{ProvideErrorMetadata, SdkError},
    primitives::ByteStream,
    types::{ChecksumAlgorithm, ChecksumType, CompletedMultipartUpload, CompletedPart},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use millgrid_aws::{CallError, buckets::status, root_cause};
use tokio::time::timeout;

use super::Probe;

/// The timeout of a request with its retries, and of a response's body.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The user metadata of uploads. Workers recognize their own outputs by such entries.
const METADATA_NAME: &str = "millgrid-doctor";
const METADATA_VALUE: &str = "probe";

/// A request that has failed, or has given a wrong answer.
#[derive(Debug, thiserror::Error)]
#[error("{request}: {problem}")]
pub(super) struct ProbeError {
    request: &'static str,
    /// The HTTP status, if the request itself has failed with one.
    status: Option<u16>,
    problem: String,
}

impl ProbeError {
    fn new(request: &'static str, problem: impl Into<String>) -> Self {
        Self {
            request,
            status: None,
            problem: problem.into(),
        }
    }

    /// Whether the credentials lack a permission.
    pub(super) fn is_denial(&self) -> bool {
        self.status == Some(403)
    }

    pub(super) fn is_failed_condition(&self) -> bool {
        self.status == Some(412)
    }

    /// Whether the store rejects this request as such.
    pub(super) fn is_refusal(&self) -> bool {
        matches!(self.status, Some(400..=499 | 501)) && !self.is_denial()
    }
}

/// An open multipart upload.
#[derive(Clone)]
pub(super) struct Upload {
    key: String,
    id: String,
}

/// The precondition of a write.
#[derive(Clone, Copy)]
pub(super) enum Condition<'a> {
    None,
    IfAbsent,
    IfMatch(&'a str),
}

impl Probe<'_> {
    /// Uploads an object as a worker publishes an output.
    pub(super) async fn publish(&mut self, name: &str, parts: &[Bytes]) -> Result<(), ProbeError> {
        let upload = self.begin(name).await?;

        let mut sent = Vec::new();
        for (bytes, number) in parts.iter().zip(1..) {
            sent.push(
                self.send_part(&upload, number, bytes, crc32c::crc32c(bytes))
                    .await?,
            );
        }

        let content: Vec<u8> = parts.concat();
        let checksum = Some(crc32c::crc32c(&content));
        match self.complete(&upload, sent.clone(), checksum).await {
            // MinIO finds no checksum right for an empty object.
            Err(error) if content.is_empty() && error.is_refusal() => {
                self.complete(&upload, sent, None).await
            }
            completed => completed,
        }
    }

    /// Has the store copy an object with this ETag and content.
    pub(super) async fn copy(
        &mut self,
        from: &str,
        etag: &str,
        to: &str,
        content: &[u8],
    ) -> Result<(), ProbeError> {
        let upload = self.begin(to).await?;
        let source = self.prefix.join(from);
        let encoded_key: Vec<String> = source.key.split('/').map(percent_encoded).collect();

        let request = |client: Client| {
            client
                .upload_part_copy()
                .bucket(&self.prefix.bucket)
                .key(&upload.key)
                .upload_id(&upload.id)
                .part_number(1)
                .copy_source(format!("{}/{}", source.bucket, encoded_key.join("/")))
                .copy_source_if_match(etag)
                .send()
        };
        let copied = self.send("UploadPartCopy", request).await?;

        let checksum = crc32c::crc32c(content);
        let part_etag = copied.copy_part_result.and_then(|part| part.e_tag);
        let parts = vec![completed_part(1, part_etag, checksum)];
        self.complete(&upload, parts, Some(checksum)).await
    }

    pub(super) async fn begin(&mut self, name: &str) -> Result<Upload, ProbeError> {
        let key = self.reserve(name).key;
        let request = |client: Client| {
            client
                .create_multipart_upload()
                .bucket(&self.prefix.bucket)
                .key(&key)
                .metadata(METADATA_NAME, METADATA_VALUE)
                .checksum_algorithm(ChecksumAlgorithm::Crc32C)
                .checksum_type(ChecksumType::FullObject)
                .send()
        };
        let created = self.send("CreateMultipartUpload", request).await?;

        let Some(id) = created.upload_id else {
            return Err(ProbeError::new(
                "CreateMultipartUpload",
                "the response has no upload id",
            ));
        };
        let upload = Upload { key, id };
        self.open_uploads.push(upload.clone());
        Ok(upload)
    }

    pub(super) async fn send_part(
        &self,
        upload: &Upload,
        number: i32,
        bytes: &Bytes,
        checksum: u32,
    ) -> Result<CompletedPart, ProbeError> {
        let request = |client: Client| {
            client
                .upload_part()
                .bucket(&self.prefix.bucket)
                .key(&upload.key)
                .upload_id(&upload.id)
                .part_number(number)
                .checksum_algorithm(ChecksumAlgorithm::Crc32C)
                .checksum_crc32_c(encoded(checksum))
                .body(ByteStream::from(bytes.clone()))
                .send()
        };
        let sent = self.send("UploadPart", request).await?;
        Ok(completed_part(number, sent.e_tag, checksum))
    }

    async fn complete(
        &mut self,
        upload: &Upload,
        parts: Vec<CompletedPart>,
        checksum: Option<u32>,
    ) -> Result<(), ProbeError> {
        let parts = CompletedMultipartUpload::builder()
            .set_parts(Some(parts))
            .build();
        let request = |client: Client| {
            client
                .complete_multipart_upload()
                .bucket(&self.prefix.bucket)
                .key(&upload.key)
                .upload_id(&upload.id)
                .set_checksum_type(checksum.map(|_| ChecksumType::FullObject))
                .set_checksum_crc32_c(checksum.map(encoded))
                .multipart_upload(parts.clone())
                .send()
        };
        self.send("CompleteMultipartUpload", request).await?;

        self.open_uploads.retain(|open| open.id != upload.id);
        Ok(())
    }

    pub(super) async fn abort(&self, upload: &Upload) -> Result<(), ProbeError> {
        let request = |client: Client| {
            client
                .abort_multipart_upload()
                .bucket(&self.prefix.bucket)
                .key(&upload.key)
                .upload_id(&upload.id)
                .send()
        };
        unless_gone(self.send("AbortMultipartUpload", request).await)
    }

    /// Writes a small object, and returns its ETag.
    pub(super) async fn put(
        &mut self,
        name: &str,
        content: &'static [u8],
        condition: Condition<'_>,
    ) -> Result<String, ProbeError> {
        let key = self.reserve(name).key;
        let request = |client: Client| {
            let put = client
                .put_object()
                .bucket(&self.prefix.bucket)
                .key(&key)
                .body(ByteStream::from_static(content));
            match condition {
                Condition::None => put.send(),
                Condition::IfAbsent => put.if_none_match("*").send(),
                Condition::IfMatch(etag) => put.if_match(etag).send(),
            }
        };
        let written = self.send("PutObject", request).await?;
        Ok(written.e_tag.unwrap_or_default())
    }

    /// Reads an object or a range of it, and fails unless it gets the `expected` bytes. Returns the ETag.
    pub(super) async fn check_read(
        &self,
        name: &str,
        range: Option<&str>,
        if_match: Option<&str>,
        expected: &[u8],
    ) -> Result<String, ProbeError> {
        let request_name = if range.is_some() {
            "GetObject with a range"
        } else {
            "GetObject"
        };
        let request = |client: Client| {
            client
                .get_object()
                .bucket(&self.prefix.bucket)
                .key(self.prefix.join(name).key)
                .set_range(range.map(str::to_owned))
                .set_if_match(if_match.map(str::to_owned))
                .send()
        };
        let object = self.send(request_name, request).await?;
        let etag = object.e_tag().unwrap_or_default().to_owned();

        let body = timeout(TIMEOUT, object.body.collect())
            .await
            .map_err(|_| ProbeError::new(request_name, "the store has stopped sending"))?
            .map_err(|error| ProbeError::new(request_name, root_cause(&error)))?;
        if body.to_vec() != expected {
            return Err(ProbeError::new(
                request_name,
                "the bytes differ from those written",
            ));
        }
        Ok(etag)
    }

    /// Fails unless a published object has the metadata of its upload.
    pub(super) async fn check_metadata(&self, name: &str) -> Result<(), ProbeError> {
        let request = |client: Client| {
            client
                .head_object()
                .bucket(&self.prefix.bucket)
                .key(self.prefix.join(name).key)
                .send()
        };
        let head = self.send("HeadObject", request).await?;

        let value = head
            .metadata()
            .and_then(|metadata| metadata.get(METADATA_NAME));
        if value.map(String::as_str) != Some(METADATA_VALUE) {
            return Err(ProbeError::new(
                "HeadObject",
                "the upload's metadata is missing",
            ));
        }
        Ok(())
    }

    /// Fails unless a listing of the prefix has this object.
    pub(super) async fn check_listed(&self, name: &str) -> Result<(), ProbeError> {
        let request = |client: Client| {
            client
                .list_objects_v2()
                .bucket(&self.prefix.bucket)
                .prefix(&self.prefix.key)
                .send()
        };
        let page = self.send("ListObjectsV2", request).await?;

        let key = self.prefix.join(name).key;
        let is_listed = page
            .contents()
            .iter()
            .any(|object| object.key() == Some(key.as_str()));
        if !is_listed {
            return Err(ProbeError::new("ListObjectsV2", "a new object is missing"));
        }
        Ok(())
    }

    /// Deletes an object by its whole key.
    pub(super) async fn delete(&self, key: &str) -> Result<(), ProbeError> {
        let request = |client: Client| {
            client
                .delete_object()
                .bucket(&self.prefix.bucket)
                .key(key)
                .send()
        };
        unless_gone(self.send("DeleteObject", request).await)
    }

    async fn send<T, E, F>(
        &self,
        name: &'static str,
        request: impl Fn(Client) -> F,
    ) -> Result<T, ProbeError>
    where
        E: ProvideErrorMetadata + Error + 'static,
        F: Future<Output = Result<T, SdkError<E>>>,
    {
        let sending = self.store.buckets.send(&self.prefix.bucket, request);
        let Ok(answer) = timeout(TIMEOUT, sending).await else {
            let problem = format!("no answer within {} s", TIMEOUT.as_secs());
            return Err(ProbeError::new(name, problem));
        };

        answer.map_err(|error| {
            let status = status(&error);
            let problem = match status {
                Some(200) if error.code().is_none() => {
                    "the response isn't in S3's format".to_owned()
                }
                _ => CallError::from(error).to_string(),
            };
            ProbeError {
                request: name,
                status,
                problem,
            }
        })
    }
}

/// The result of a removal, for which a missing target is a success.
fn unless_gone<T>(result: Result<T, ProbeError>) -> Result<(), ProbeError> {
    match result {
        Err(error) if error.status != Some(404) => Err(error),
        _ => Ok(()),
    }
}

fn completed_part(number: i32, etag: Option<String>, checksum: u32) -> CompletedPart {
    CompletedPart::builder()
        .part_number(number)
        .set_e_tag(etag)
        .checksum_crc32_c(encoded(checksum))
        .build()
}

/// A CRC as S3 writes it.
fn encoded(checksum: u32) -> String {
    STANDARD.encode(checksum.to_be_bytes())
}

fn percent_encoded(segment: &str) -> String {
    let as_in_form: String = form_urlencoded::byte_serialize(segment.as_bytes()).collect();
    as_in_form.replace('+', "%20")
}
