//! Multipart uploads whose parts clients send to presigned URLs.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use aws_sdk_s3::{
    error::{ProvideErrorMetadata, SdkError},
    presigning::PresigningConfig,
    types::{CompletedMultipartUpload, CompletedPart},
};

use super::{Bucket, BucketError, MAX_NAMES};

/// An unfinished upload. The order is by age, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Upload {
    /// The time at which the upload began; SeaweedFS doesn't tell it.
    pub started: Option<SystemTime>,
    /// S3's id of the upload.
    pub id: String,
    /// The object's key, relative to the grid's prefix.
    pub key: String,
}

/// A part that S3 has received.
#[derive(Debug, Clone)]
pub struct Part {
    /// The part's number, from 1.
    pub number: i32,
    /// The part's size in bytes.
    pub size: u64,
    /// The part's ETag.
    pub tag: String,
}

impl Bucket {
    /// Begins an upload, and returns its id.
    pub async fn begin_upload(&self, key: &str) -> Result<String, BucketError> {
        let request = self
            .client()
            .await?
            .create_multipart_upload()
            .bucket(&self.name)
            .key(self.key(key));
        let begun = request
            .send()
            .await
            .map_err(|error| self.upload_trouble("CreateMultipartUpload", &error))?;
        begun
            .upload_id
            .ok_or_else(|| self.failed("S3 returned no upload id".to_owned()))
    }

    /// The parts of an upload, in order and each once; [`BucketError::Absent`] if it was completed or aborted.
    pub async fn parts(&self, key: &str, upload: &str) -> Result<Vec<Part>, BucketError> {
        let request = self
            .client()
            .await?
            .list_parts()
            .bucket(&self.name)
            .key(self.key(key))
            .upload_id(upload);
        let mut pages = request.into_paginator().send();

        // SeaweedFS lists a part as often as it was sent.
        let mut parts = BTreeMap::new();
        while let Some(page) = pages.next().await {
            let page = page.map_err(|error| self.upload_trouble("ListParts", &error))?;
            let listed = page.parts().iter().filter_map(|part| {
                Some(Part {
                    number: part.part_number?,
                    size: part.size?.try_into().ok()?,
                    tag: part.e_tag.clone()?,
                })
            });
            parts.extend(listed.map(|part| (part.number, part)));
        }

        // It also lists no parts, instead of failing, for an upload that is gone.
        if parts.is_empty() {
            let open = self.uploads_of(key).await?;
            if open.iter().all(|open| open.id != upload) {
                return Err(BucketError::Absent);
            }
        }
        Ok(parts.into_values().collect())
    }

    /// A URL that accepts one part of exactly `size` bytes, because its signature covers the `Content-Length` header.
    pub async fn presign_part(
        &self,
        (key, upload): (&str, &str),
        number: i32,
        size: u64,
        lifetime: Duration,
    ) -> Result<String, BucketError> {
        let config = PresigningConfig::expires_in(lifetime)
            .map_err(|error| self.failed(error.to_string()))?;
        let request = self
            .client()
            .await?
            .upload_part()
            .bucket(&self.name)
            .key(self.key(key))
            .upload_id(upload);
        let signed = request
            .part_number(number)
            .content_length(size as i64)
            .presigned(config)
            .await;
        Ok(signed
            .map_err(|error| self.trouble(&error))?
            .uri()
            .to_owned())
    }

    /// Makes an object of these parts, which are in ascending order.
    pub async fn complete_upload(
        &self,
        key: &str,
        upload: &str,
        parts: Vec<Part>,
    ) -> Result<(), BucketError> {
        let part = |part: Part| {
            CompletedPart::builder()
                .part_number(part.number)
                .e_tag(part.tag)
                .build()
        };
        let parts = CompletedMultipartUpload::builder()
            .set_parts(Some(parts.into_iter().map(part).collect()))
            .build();
        let request = self
            .client()
            .await?
            .complete_multipart_upload()
            .bucket(&self.name)
            .key(self.key(key));
        request
            .upload_id(upload)
            .multipart_upload(parts)
            .send()
            .await
            .map(drop)
            .map_err(|error| self.upload_trouble("CompleteMultipartUpload", &error))
    }

    /// Discards an upload with its parts, unless it is gone already.
    pub async fn abort_upload(&self, key: &str, upload: &str) -> Result<(), BucketError> {
        let request = self
            .client()
            .await?
            .abort_multipart_upload()
            .bucket(&self.name)
            .key(self.key(key));
        match request
            .upload_id(upload)
            .send()
            .await
            .map_err(|error| self.trouble(&error))
        {
            Ok(_) | Err(BucketError::Absent) => Ok(()),
            Err(trouble) => Err(trouble),
        }
    }

    /// The unfinished uploads of one key, oldest first.
    pub async fn uploads_of(&self, key: &str) -> Result<Vec<Upload>, BucketError> {
        let mut uploads = self.uploads(key).await?;
        uploads.retain(|upload| upload.key == key);
        Ok(uploads)
    }

    /// Like [`Self::uploads`], for a prefix that has the upload with this id. MinIO takes a prefix for a whole key, so if
    /// that upload is missing, the whole bucket's are listed.
    pub async fn uploads_beside(&self, id: &str, prefix: &str) -> Result<Vec<Upload>, BucketError> {
        let uploads = self.uploads(prefix).await?;
        if uploads.iter().any(|upload| upload.id == id) {
            return Ok(uploads);
        }

        let mut uploads = self.list_uploads(String::new()).await?;
        uploads.retain(|upload| upload.key.starts_with(prefix));
        Ok(uploads)
    }

    /// The unfinished uploads below a prefix, oldest first.
    pub async fn uploads(&self, prefix: &str) -> Result<Vec<Upload>, BucketError> {
        self.list_uploads(self.key(prefix)).await
    }

    /// The grid's unfinished uploads below a prefix of the whole bucket.
    async fn list_uploads(&self, bucket_prefix: String) -> Result<Vec<Upload>, BucketError> {
        let mut request = self
            .client()
            .await?
            .list_multipart_uploads()
            .bucket(&self.name)
            .prefix(bucket_prefix);
        let mut uploads = Vec::new();
        loop {
            let page = request
                .clone()
                .send()
                .await
                .map_err(|error| self.upload_trouble("ListMultipartUploads", &error))?;
            uploads.extend(page.uploads().iter().filter_map(|upload| {
                let key = upload.key()?.strip_prefix(&self.prefix)?.to_owned();
                Some(Upload {
                    started: upload
                        .initiated()
                        .and_then(|time| SystemTime::try_from(*time).ok()),
                    id: upload.upload_id.clone()?,
                    key,
                })
            }));
            if page.is_truncated != Some(true)
                || page.uploads().is_empty()
                || uploads.len() > MAX_NAMES
            {
                uploads.sort();
                return Ok(uploads);
            }
            request = request
                .set_key_marker(page.next_key_marker)
                .set_upload_id_marker(page.next_upload_id_marker);
        }
    }

    /// Like [`Self::trouble`], but names a request that the store lacks.
    fn upload_trouble<E>(&self, request: &'static str, error: &SdkError<E>) -> BucketError
    where
        E: std::error::Error + ProvideErrorMetadata + 'static,
    {
        let trouble = self.trouble(error);
        let SdkError::ServiceError(answer) = error else {
            return trouble;
        };

        let status = answer.raw().status();
        let is_malformed = status.is_success() && error.code().is_none();
        if is_malformed || status.as_u16() == 501 {
            return BucketError::Unsupported(request);
        }
        trouble
    }
}
