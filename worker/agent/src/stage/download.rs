//! Downloads one object into the cache: its parts side by side, then its checksum.

use std::{
    fs::{File, Permissions},
    io::{self, Read},
    ops::Range,
    os::unix::fs::{FileExt, PermissionsExt},
    path::PathBuf,
    sync::Arc,
};

use aws_sdk_s3::{Client, config::http::HttpResponse, primitives::ByteStream, types::ChecksumMode};
use aws_smithy_checksums::ChecksumAlgorithm;
use bytes::Bytes;
use crc_fast::Digest;
use futures::{StreamExt, TryStreamExt, stream};
use millgrid_aws::objects::{EXECUTABLE, is_executable};
use proto::v1::InputVersion;
use rustix::fs::{FallocateFlags, fallocate};
use tokio::{sync::Mutex, time::timeout};

use super::{
    MAX_TRANSFERS, PART_LEN, READ_TIMEOUT, Stage, StageFailure,
    cache::{Claim, check_space},
    checksum::Checksum,
    failure::{S3ErrorKind, trouble},
    object::ObjectUrl,
    on_disk, spare_space,
};
use crate::{outage::Backoff, stage::progress};

/// The most tries when an object is replaced while it is read.
const MAX_TRIES: u32 = 4;
/// Bytes of a part that are gathered for one write.
const BATCH_BYTES: u64 = 1 << 20;
/// Bytes of one system call. Longer writes make the page cache ask for large blocks of memory, which virtual machines are slow
/// to provide.
const WRITE_BYTES: usize = 64 << 10;
/// The most chunks of one write. A short chunk may keep a long buffer of its connection alive.
const BATCH_CHUNKS: usize = 32;

#[derive(Clone)]
pub(super) struct Head {
    pub size: u64,
    pub etag: String,
    /// The version's id; empty without versioning, and in a list.
    pub version_id: String,
    /// The object's checksum; absent where S3 has none, and in a list.
    pub checksum: Option<Checksum>,
    /// Whether the object is marked as executable; false in a list, which has no metadata.
    pub executable: bool,
}

/// An object in the cache.
pub(super) struct Cached<'a> {
    /// The file is valid while this is held.
    pub claim: Claim<'a>,
    pub file: PathBuf,
    /// The object's ETag, version id and size.
    pub version: InputVersion,
}

impl Head {
    fn version(&self) -> InputVersion {
        // A bucket whose versioning is suspended names every new version `null`.
        let version_id = Some(&self.version_id).filter(|id| *id != "null");
        InputVersion {
            etag: self.etag.trim_matches('"').to_owned(),
            version_id: version_id.cloned().unwrap_or_default(),
            size: self.size,
            ..InputVersion::default()
        }
    }
}

/// A part on its way into the file.
struct Part {
    /// The bytes of the object that aren't written yet.
    missing: Range<u64>,
    /// The offset in the object at which the file begins.
    origin: u64,
    /// The checksum of the whole object.
    checksum: Option<Checksum>,
    /// The CRC of the bytes written so far.
    crc: Option<Digest>,
    /// A lock held during a write. A file takes one write at a time, and the kernel lets the other writers spin.
    turn: Arc<Mutex<()>>,
}

impl Stage {
    /// The cached file of an object, fetched if need be.
    pub(super) async fn fetch(
        &self,
        object: &ObjectUrl,
        etag: Option<&str>,
    ) -> Result<Cached<'_>, StageFailure> {
        self.fetch_listed(object, etag, None).await
    }

    /// Like `fetch`, for an object from a listing, and whose size the progress counts already. A small one costs one
    /// request.
    pub(super) async fn fetch_listed(
        &self,
        object: &ObjectUrl,
        etag: Option<&str>,
        listed: Option<Head>,
    ) -> Result<Cached<'_>, StageFailure> {
        let url = object.to_string();
        let is_counted = listed.is_some();
        // The answer to a ranged read has no checksum, and an empty object needs no read that would show its metadata.
        let mut listed = listed.filter(|head| (1..=PART_LEN).contains(&head.size));
        let mut tries = 0;
        loop {
            tries += 1;
            let is_listed = listed.is_some();
            let head = match listed.take() {
                Some(head) => head,
                None => self.head(object, etag).await?,
            };
            if !is_counted && tries == 1 {
                progress::expect(head.size);
            }
            // All links to a cached file share its mode, and an ETag doesn't cover the metadata.
            let version = if head.executable {
                &format!("{} executable", head.etag)
            } else {
                &head.etag
            };
            let mut claim = self
                .inner
                .cache
                .claim(&object.bucket, &object.key, version)
                .await;
            if let Some(file) = claim.file() {
                // The right to list an object is not the right to read it: S3 is asked before the cache gives it out.
                if is_listed {
                    continue;
                }
                progress::arrived(head.size);
                return Ok(Cached {
                    claim,
                    file,
                    version: head.version(),
                });
            }
            let file = Arc::new(
                spare_space::take(head.size)
                    .and_then(|()| claim.create(head.size))
                    .map_err(|error| StageFailure::of_disk(&url, &error))?,
            );
            if head.executable {
                let marked = file.set_permissions(Permissions::from_mode(0o711));
                marked.map_err(|error| StageFailure::of_disk(&url, &error))?;
            }
            match self.fill(object, &head, 0..head.size, &file).await {
                Ok(()) => {
                    let path = claim
                        .keep(&file, head.size)
                        .map_err(|error| StageFailure::of_disk(&url, &error))?;
                    return Ok(Cached {
                        claim,
                        file: path,
                        version: head.version(),
                    });
                }
                Err(ReadError::Failed(failure)) => return Err(failure),
                // The object was replaced between two requests; unless it was pinned, the newer one will do.
                Err(ReadError::Changed) if etag.is_some() => {
                    return Err(StageFailure::permanent(
                        &url,
                        "the object has been replaced",
                    ));
                }
                Err(ReadError::Changed) if tries < MAX_TRIES => {}
                Err(ReadError::Changed) => {
                    return Err(StageFailure::transient(
                        &url,
                        "the object keeps changing during the download",
                    ));
                }
            }
        }
    }

    /// Fetches an immutable object, or only the bytes in `range`, into an empty file, bypassing the cache.
    pub(super) async fn fetch_into(
        &self,
        object: &ObjectUrl,
        range: Option<Range<u64>>,
        file: &Arc<File>,
    ) -> Result<(), StageFailure> {
        let url = object.to_string();
        let mut head = self.head(object, None).await?;

        let range = range.unwrap_or(0..head.size);
        if range.end > head.size {
            return Err(StageFailure::permanent(&url, "the object is too short"));
        }
        let size = range.end - range.start;
        if size < head.size {
            // S3's checksum covers the whole object.
            head.checksum = None;
        }

        // The archive and its unpacked content both need space.
        check_space(file, size.saturating_mul(2))
            .map_err(|error| StageFailure::of_disk(&url, &error))?;
        progress::expect(size);
        match self.fill(object, &head, range, file).await {
            Ok(()) => Ok(()),
            Err(ReadError::Changed) => Err(StageFailure::transient(
                &url,
                "the object has been replaced",
            )),
            Err(ReadError::Failed(failure)) => Err(failure),
        }
    }

    async fn head(&self, object: &ObjectUrl, etag: Option<&str>) -> Result<Head, StageFailure> {
        if let Some(response) = self.try_read("HEAD", object, etag, None).await
            && let Some(Ok(size)) = response.headers().get("content-length").map(str::parse)
            && let Some(etag) = response.headers().get("etag")
        {
            let checksum = Checksum::of_response(&response);
            let executable = marks_executable(&response);
            let version_id = response.headers().get("x-amz-version-id");
            return Ok(Head {
                size,
                etag: etag.to_owned(),
                version_id: version_id.unwrap_or_default().to_owned(),
                checksum,
                executable,
            });
        }
        let output = Box::pin(self.head_object(object, etag, Some(ChecksumMode::Enabled))).await?;
        let size = output
            .content_length()
            .and_then(|size| u64::try_from(size).ok());
        let (Some(size), Some(etag)) = (size, output.e_tag()) else {
            return Err(StageFailure::of_omission(
                &object.to_string(),
                "the object's size or ETag",
            ));
        };
        let checksum = Checksum::of_head(&output);
        let executable = is_executable(output.metadata());
        Ok(Head {
            size,
            etag: etag.to_owned(),
            version_id: output.version_id().unwrap_or_default().to_owned(),
            checksum,
            executable,
        })
    }

    /// Fetches all parts of a range into the file, and checks the whole.
    async fn fill(
        &self,
        object: &ObjectUrl,
        head: &Head,
        range: Range<u64>,
        file: &Arc<File>,
    ) -> Result<(), ReadError> {
        let size = range.end - range.start;
        if size > PART_LEN {
            // Writes into allocated blocks are faster. A file system that can't allocate ahead does without.
            let file = Arc::clone(file);
            let _ = on_disk(size, move || {
                Ok(fallocate(&file, FallocateFlags::empty(), 0, size)?)
            })
            .await;
        }
        let turn = Arc::default();
        let mut parts = stream::iter(0..size.div_ceil(PART_LEN))
            .map(|number| {
                let start = range.start + number * PART_LEN;
                let part = Part {
                    missing: start..range.end.min(start + PART_LEN),
                    origin: range.start,
                    checksum: head.checksum.clone(),
                    crc: None,
                    turn: Arc::clone(&turn),
                };
                self.part(object, head, file, part)
            })
            .buffered(MAX_TRANSFERS);
        let Some(Part {
            checksum, mut crc, ..
        }) = parts.try_next().await?
        else {
            return Ok(());
        };
        while let Some(part) = parts.try_next().await? {
            if let (Some(whole), Some(more)) = (&mut crc, &part.crc) {
                whole.combine(more);
            }
        }
        let Some(checksum) = checksum else {
            return Ok(());
        };
        checksum
            .verify(&object.to_string(), Arc::clone(file), crc)
            .await
            .map_err(ReadError::Failed)
    }

    /// A body that breaks off is taken up at the byte where it did.
    async fn part(
        &self,
        object: &ObjectUrl,
        head: &Head,
        file: &Arc<File>,
        mut part: Part,
    ) -> Result<Part, ReadError> {
        let url = object.to_string();
        let start = part.missing.start;
        // A batch, and what the connection reads meanwhile.
        let _permit = self
            .transfer((part.missing.end - start).min(2 * BATCH_BYTES))
            .await;
        let mut backoff = None;
        loop {
            let before = part.missing.start;
            let body = self.get(object, head, &mut part).await?;
            if part.missing.start == start {
                part.crc = part.checksum.as_ref().and_then(Checksum::crc);
            }
            let Some(what) = part
                .receive(&url, body, file)
                .await
                .map_err(ReadError::Failed)?
            else {
                return Ok(part);
            };
            // The outage timeout counts from the last byte that arrived.
            if part.missing.start > before {
                backoff = None;
            }
            // An error behind the last byte is a wrong checksum.
            if part.missing.is_empty()
                || !backoff
                    .get_or_insert_with(Backoff::start)
                    .wait(what.clone())
                    .await
            {
                return Err(ReadError::Failed(StageFailure::transient(&url, what)));
            }
        }
    }

    /// Asks for what is missing of a part. A part that is the whole object learns its checksum here.
    async fn get(
        &self,
        object: &ObjectUrl,
        head: &Head,
        part: &mut Part,
    ) -> Result<ByteStream, ReadError> {
        let range = format!("bytes={}-{}", part.missing.start, part.missing.end - 1);
        let asks_checksum = part.checksum.is_none() && part.missing == (0..head.size);
        let direct = self.try_read(
            "GET",
            object,
            Some(&head.etag),
            (!asks_checksum).then_some(&range),
        );
        if let Some(response) = direct.await {
            if marks_executable(&response) != head.executable {
                return Err(ReadError::Changed);
            }
            if asks_checksum {
                part.checksum = Checksum::of_response(&response);
            }
            return Ok(ByteStream::new(response.into_body()));
        }
        let request = |client: Client| {
            let request = client
                .get_object()
                .bucket(&object.bucket)
                .key(&object.key)
                .if_match(&head.etag);
            let request = if asks_checksum {
                request.checksum_mode(ChecksumMode::Enabled)
            } else {
                request.range(&range)
            };
            request.send()
        };
        let mut backoff = None;
        let output = loop {
            let error = match self.ask_to_read(&object.bucket, request).await {
                Ok(output) => break output,
                Err(error) if trouble(&error) == S3ErrorKind::Changed => {
                    return Err(ReadError::Changed);
                }
                Err(error) => error,
            };
            let failure = Box::pin(self.read_failure(object, &error)).await;
            // A denial that can pass is waited for like an outage.
            let can_pass = failure.retryable && trouble(&error) == S3ErrorKind::Denied;
            if !can_pass
                || !backoff
                    .get_or_insert_with(Backoff::start)
                    .wait(failure.detail.clone())
                    .await
            {
                return Err(ReadError::Failed(failure));
            }
        };
        if is_executable(output.metadata()) != head.executable {
            return Err(ReadError::Changed);
        }
        if asks_checksum {
            part.checksum = Checksum::of_get(&output);
        }
        Ok(output.body)
    }
}

impl Part {
    /// Writes a body into the file. Returns why it broke off, if it did.
    async fn receive(
        &mut self,
        url: &str,
        mut body: ByteStream,
        file: &Arc<File>,
    ) -> Result<Option<String>, StageFailure> {
        let disk = |error| StageFailure::of_disk(url, &error);
        let mut batch = Vec::new();
        let mut end = self.missing.start;
        let broken = loop {
            let more = match timeout(READ_TIMEOUT, body.try_next()).await {
                Ok(Ok(Some(more))) => more,
                Ok(Ok(None)) if end == self.missing.end => break None,
                Ok(Ok(None)) => {
                    break Some(format!(
                        "the response ended {} bytes early",
                        self.missing.end - end
                    ));
                }
                // The error itself says no more than "streaming error".
                Ok(Err(error)) => break Some(anyhow::Error::new(error).root_cause().to_string()),
                Err(_) => break Some("S3 has stopped sending".to_owned()),
            };
            end += more.len() as u64;
            if end > self.missing.end {
                return Err(StageFailure::permanent(
                    url,
                    "the store sent more than was asked for, so it lacks ranged reads",
                ));
            }
            self.crc.iter_mut().for_each(|crc| crc.update(&more));
            progress::arrived(more.len() as u64);
            batch.push(more);
            if end - self.missing.start >= BATCH_BYTES || batch.len() == BATCH_CHUNKS {
                self.write(file, std::mem::take(&mut batch), end)
                    .await
                    .map_err(disk)?;
            }
        };
        self.write(file, batch, end).await.map_err(disk)?;
        Ok(broken)
    }

    async fn write(&mut self, file: &Arc<File>, batch: Vec<Bytes>, end: u64) -> io::Result<()> {
        let file = Arc::clone(file);
        let mut offset = std::mem::replace(&mut self.missing.start, end) - self.origin;
        let end = end - self.origin;
        let write = move || {
            check_space(&file, end - offset)?;
            for bytes in batch.iter().flat_map(|bytes| bytes.chunks(WRITE_BYTES)) {
                file.write_all_at(bytes, offset)?;
                offset += bytes.len() as u64;
            }
            Ok(())
        };
        let _turn = self.turn.lock().await;
        // Even short writes of a long download may have to wait for the disk.
        on_disk(end, write).await
    }
}

enum ReadError {
    /// The object isn't as its head says: it was replaced, or the head is from a list and the object is executable.
    Changed,
    Failed(StageFailure),
}

fn marks_executable(response: &HttpResponse) -> bool {
    response.headers().get(format!("x-amz-meta-{EXECUTABLE}")) == Some("true")
}

pub(super) fn digest(file: &File, algorithm: ChecksumAlgorithm) -> io::Result<Vec<u8>> {
    let mut checksum = algorithm.into_impl();
    let mut reader = file;
    io::Seek::rewind(&mut reader)?;
    let mut buffer = vec![0; 256 << 10];
    loop {
        match reader.read(&mut buffer)? {
            0 => return Ok(checksum.finalize().into()),
            length => checksum.update(&buffer[..length]),
        }
    }
}
