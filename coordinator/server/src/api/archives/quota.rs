//! The quota of an owner's archives, counted from S3's own listings. An unfinished upload counts with its full size.

use proto::{ErrorReason, archives::size_in, limits::ARCHIVES_OF_AN_OWNER};
use tonic::{Code, Status};

use super::store_error;
use crate::{
    api::status,
    bucket::{Bucket, Upload},
};

/// The unused part of a quota.
#[derive(Debug, Clone, Copy)]
pub(super) struct RemainingQuota {
    bytes: u64,
    archives: usize,
}

impl RemainingQuota {
    /// The room that is left beside the archive with this key; `None` if it doesn't fit.
    fn beside(self, key: &str) -> Option<Self> {
        let bytes = self.bytes.checked_sub(size_in(key).unwrap_or_default())?;
        Some(Self {
            bytes,
            archives: self.archives.checked_sub(1)?,
        })
    }
}

/// Refuses an archive that doesn't fit beside its owner's stored ones. Returns the room that it would leave.
pub(super) async fn check(
    bucket: &Bucket,
    key: &str,
    quota_gib: u64,
) -> Result<RemainingQuota, Status> {
    let (prefix, name) = split(key);
    let stored = bucket.list(prefix).await.map_err(store_error)?;
    let others: Vec<&str> = stored
        .iter()
        .map(|(other, _)| other.as_str())
        .filter(|other| *other != name)
        .collect();
    let quota = RemainingQuota {
        bytes: quota_gib.saturating_mul(1 << 30),
        archives: ARCHIVES_OF_AN_OWNER,
    };
    others.iter().copied().chain([name]).try_fold(quota, RemainingQuota::beside).ok_or_else(|| {
        let mib = |name: &str| size_in(name).unwrap_or_default().div_ceil(1 << 20);
        let message = format!(
            "an upload of {} MiB would exceed your quota of {quota_gib} GiB in {ARCHIVES_OF_AN_OWNER} archives: you have \
             {} MiB in {}",
            mib(name),
            others.iter().copied().map(mib).sum::<u64>(),
            others.len()
        );
        let hint = "remove finished jobs with `millgrid job rm`, which frees their archives within two hours, or ask an \
                    admin to raise `archive_quota_gib`";
        status::refused(Code::FailedPrecondition, ErrorReason::ArchiveQuota, &message, hint, "")
    })
}

/// Begins an upload within the quota, and returns its id. Older unfinished uploads that don't fit beside it are aborted.
pub(super) async fn begin_upload(
    bucket: &Bucket,
    key: &str,
    quota_gib: u64,
) -> Result<String, Status> {
    // The upload exists before anything is counted, so of two that begin at once, the later sees the earlier.
    let id = bucket.begin_upload(key).await.map_err(store_error)?;
    let counted = async {
        let uploads = bucket
            .uploads_beside(&id, split(key).0)
            .await
            .map_err(store_error)?;
        let remaining_quota = check(bucket, key, quota_gib).await?;
        for upload in excess(&uploads, &id, remaining_quota) {
            bucket
                .abort_upload(&upload.key, &upload.id)
                .await
                .map_err(store_error)?;
        }
        Ok::<(), Status>(())
    };
    if let Err(refused) = counted.await {
        // If this fails too, the upload expires; nobody has a URL for it.
        let _ = bucket.abort_upload(key, &id).await;
        return Err(refused);
    }
    Ok(id)
}

/// The uploads, other than `own`, that don't fit into `remaining_quota`. Newer ones are kept first.
/// An interrupted upload therefore never blocks a later one.
fn excess<'a>(
    uploads: &'a [Upload],
    own: &str,
    mut remaining_quota: RemainingQuota,
) -> Vec<&'a Upload> {
    let mut excess = Vec::new();
    for upload in uploads.iter().rev().filter(|upload| upload.id != own) {
        match remaining_quota.beside(&upload.key) {
            Some(left) => remaining_quota = left,
            None => excess.push(upload),
        }
    }
    excess
}

/// The owner's prefix, and the archive's name below it.
fn split(key: &str) -> (&str, &str) {
    key.split_at(key.rfind('/').map_or(0, |slash| slash + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_uploads_give_way() {
        let upload = |id: &str| Upload {
            started: None,
            id: id.to_owned(),
            key: "a/b-10".to_owned(),
        };
        let uploads = ["old", "new", "own"].map(upload);
        for (bytes, archives, expected) in [
            (20, 2, vec![]),
            (19, 2, vec!["old"]),
            (20, 1, vec!["old"]),
            (9, 2, vec!["new", "old"]),
        ] {
            let excess = excess(&uploads, "own", RemainingQuota { bytes, archives });
            assert_eq!(
                excess
                    .iter()
                    .map(|upload| upload.id.as_str())
                    .collect::<Vec<_>>(),
                expected
            );
        }
    }
}
