//! Multipart uploads whose parts clients send to presigned URLs.

use std::time::{Duration, SystemTime};

use aws_sdk_s3::{
    presigning::PresigningConfig,
    types::{CompletedMultipartUpload, CompletedPart},
};

use super::{Bucket, BucketError, MAX_NAMES, time_of};

/// An unfinished upload. The order is by age, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Upload {
    /// The time at which the upload began.
    pub started: SystemTime,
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
        let begun = request.send().await.map_err(|error| self.trouble(&error))?;
        begun
            .upload_id
            .ok_or_else(|| self.failed("S3 returned no upload id".to_owned()))
    }

    /// The first 1,000 parts of an upload; [`BucketError::Absent`] if it was completed or aborted.
    pub async fn parts(&self, key: &str, upload: &str) -> Result<Vec<Part>, BucketError> {
        let request = self
            .client()
            .await?
            .list_parts()
            .bucket(&self.name)
            .key(self.key(key))
            .upload_id(upload);
        let listed = request.send().await.map_err(|error| self.trouble(&error))?;
        let parts = listed.parts().iter().filter_map(|part| {
            Some(Part {
                number: part.part_number?,
                size: part.size?.try_into().ok()?,
                tag: part.e_tag.clone()?,
            })
        });
        Ok(parts.collect())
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
            .map_err(|error| self.trouble(&error))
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

    /// The unfinished uploads below a prefix, oldest first.
    pub async fn uploads(&self, prefix: &str) -> Result<Vec<Upload>, BucketError> {
        let mut request = self
            .client()
            .await?
            .list_multipart_uploads()
            .bucket(&self.name)
            .prefix(self.key(prefix));
        let mut uploads = Vec::new();
        loop {
            let page = request
                .clone()
                .send()
                .await
                .map_err(|error| self.trouble(&error))?;
            uploads.extend(page.uploads().iter().filter_map(|upload| {
                let key = upload.key()?.strip_prefix(&self.prefix)?.to_owned();
                Some(Upload {
                    started: time_of(upload.initiated()),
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
}
