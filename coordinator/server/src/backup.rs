//! Copies of the grid's state on S3, with which another grid can begin.
//!
//! ```text
//! backups/ID                       what a backup consists of; written last, so that there is all of it or none
//! backups/CLUSTER/state/HASH       pieces of snapshots, named by their content
//! backups/CLUSTER/history/NUMBER   segments of the history: the same for every backup that has them
//! audit/CLUSTER/INDEX.jsonl        who did what since the backup before, up to this index
//! ```
//!
//! A follower makes the backups, to spare the leader's disk and network. Unchanged data is stored only once.

mod health;
pub(crate) mod restore;
mod retention;

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use coordinator_core::Input as CoreInput;
use futures::{StreamExt, TryStreamExt, stream};
use replication::{ReplicaError, SnapshotContent};
use serde::{Deserialize, Serialize};
use tokio::{task::spawn_blocking, time::timeout};

pub use health::BackupHealth;
pub use retention::keep;

use crate::{
    api::mark,
    bucket::{Bucket, BucketError, Precondition},
    cluster::{member::Running, prefix_lock::MemberAddress},
};

/// The manifest format that this release writes.
const FORMAT: u32 = 1;
const FOLDER: &str = "backups/";
/// Bytes of a piece.
const PIECE: u64 = 16 << 20;
/// The time that a backup waits for its snapshot to be stored locally.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);
/// An existing piece older than this is uploaded again, since garbage collection may be about to remove it.
const MAX_REUSED_PIECE_AGE: Duration = Duration::from_secs(12 * 60 * 60);
/// Requests to S3 at one time.
const MAX_CONCURRENT_REQUESTS: usize = 8;

/// The description of a backup and its parts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The manifest's format version; newer formats can't be read.
    pub format: u32,
    /// The release that made the backup.
    pub release: String,
    /// The cluster that was backed up.
    pub cluster_id: String,
    /// The cluster's members at the time of the backup.
    pub members: Vec<MemberAddress>,
    /// The backup's creation time, in seconds since the Unix epoch.
    pub time_s: i64,
    /// Index of the last entry in the snapshot.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
    /// Size of the snapshot.
    pub state_bytes: u64,
    /// Hashes of the snapshot's pieces, in order.
    pub state: Vec<String>,
    /// The number of history segments that the snapshot refers to.
    pub segments: u32,
    /// Total size of these segments' files.
    pub history_bytes: u64,
}

/// The failure of a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// Without a leader the commit index is unknown.
    #[error("no coordinator leads")]
    NoLeader,
    /// The bucket is not configured, or copying to it failed.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    /// The local snapshot can't be read.
    #[error(transparent)]
    Disk(#[from] ReplicaError),
    /// The snapshot was not stored locally in time.
    #[error("timed out while storing a snapshot")]
    TooLate,
}

impl Manifest {
    /// The manifest's key in the bucket.
    pub fn key(&self) -> String {
        let time = UNIX_EPOCH + Duration::from_secs(self.time_s.max(0) as u64);
        let digits = humantime::format_rfc3339_seconds(time)
            .to_string()
            .replace(['-', ':'], "");
        // Two backups of one second differ by their index.
        format!(
            "{FOLDER}{digits}-{}-{}",
            self.index,
            self.cluster_id.get(..8).unwrap_or(&self.cluster_id)
        )
    }

    /// The size of the snapshot and the history together.
    pub fn size_bytes(&self) -> u64 {
        self.state_bytes + self.history_bytes
    }

    /// The key of a piece of the backup's state.
    pub fn piece_key(&self, hash: &str) -> String {
        format!("{}{hash}", pieces_of(&self.cluster_id))
    }

    /// The key of a segment of the backup's history.
    pub fn segment_key(&self, number: u32) -> String {
        segment_key(&self.cluster_id, number)
    }
}

fn pieces_of(cluster_id: &str) -> String {
    format!("{FOLDER}{cluster_id}/state/")
}

fn segment_key(cluster_id: &str, number: u32) -> String {
    format!("{FOLDER}{cluster_id}/history/{number:010}")
}

/// Reads the manifest of this name from the backups folder.
pub async fn read(bucket: &Bucket, name: &str) -> Result<Manifest, BucketError> {
    let key = format!("{FOLDER}{name}");
    let object = bucket.get(&key).await?;
    let unreadable = |why: String| {
        BucketError::Foreign(format!(
            "{} is not a readable backup: {why}",
            bucket.url(&key)
        ))
    };
    let manifest: Manifest =
        serde_json::from_slice(&object.bytes).map_err(|error| unreadable(error.to_string()))?;
    if manifest.format == FORMAT {
        Ok(manifest)
    } else {
        Err(unreadable("a newer release made it".to_owned()))
    }
}

/// All backups, the newest first.
pub async fn list(bucket: &Bucket) -> Result<Vec<Manifest>, BucketError> {
    let names = bucket.list(FOLDER).await?;
    let read = |(name, _): (String, SystemTime)| async move {
        match read(bucket, &name).await {
            // The object was removed meanwhile, or is no readable manifest.
            Err(BucketError::Absent | BucketError::Foreign(_)) => Ok(None),
            read => read.map(Some),
        }
    };
    stream::iter(names.into_iter().rev())
        .map(read)
        .buffered(MAX_CONCURRENT_REQUESTS)
        .try_filter_map(|read| async { Ok(read) })
        .try_collect()
        .await
}

/// Makes a backup that has everything in it that was acknowledged before this call.
pub async fn make(running: &Running, bucket: &Bucket) -> Result<Manifest, BackupError> {
    if !bucket.is_set() {
        return Err(BucketError::NoBucket.into());
    }
    let index = mark(running).await.ok_or(BackupError::NoLeader)?;
    let mut newest = running.newest_snapshot();
    let stored = timeout(SNAPSHOT_TIMEOUT, async {
        running.wait_until_applied(index).await;
        loop {
            let present = newest.borrow_and_update().clone();
            if let Some(present) = present.filter(|one| one.metadata.index >= index) {
                return Some(present);
            }
            running.core.inbox().push(CoreInput::SnapshotWanted);
            newest.changed().await.ok()?;
        }
    });
    let stored = stored.await.ok().flatten().ok_or(BackupError::TooLate)?;
    let content = {
        let files = running
            .snapshots
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        files.open_content(&stored.metadata)?
    };
    let cluster_id = running.cluster_id().to_owned();
    let state = copy_state(bucket, &cluster_id, content).await?;
    let before = newest_of(bucket, &cluster_id).await?;
    let history_bytes = copy_history(running, bucket, before.as_ref(), stored.segments).await?;
    copy_audit(
        running,
        bucket,
        before.map_or(0, |before| before.index),
        stored.metadata.index,
    )
    .await?;
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let manifest = Manifest {
        format: FORMAT,
        release: env!("CARGO_PKG_VERSION").to_owned(),
        members: running.members().iter().map(MemberAddress::from).collect(),
        time_s: now.as_secs() as i64,
        index: stored.metadata.index,
        term: stored.metadata.term,
        state_bytes: stored.metadata.size,
        state,
        segments: stored.segments,
        history_bytes,
        cluster_id,
    };
    let encoded = serde_json::to_vec_pretty(&manifest).expect("texts and numbers can be written");
    bucket
        .put(&manifest.key(), encoded.into(), Precondition::Always)
        .await?;
    tracing::info!(
        url = bucket.url(&manifest.key()),
        index = manifest.index,
        "backup made"
    );
    Ok(manifest)
}

/// Uploads the pieces of a snapshot that are missing or old. Returns the hashes of all pieces.
async fn copy_state(
    bucket: &Bucket,
    cluster_id: &str,
    mut content: SnapshotContent,
) -> Result<Vec<String>, BackupError> {
    let folder = pieces_of(cluster_id);
    let mut hashes = Vec::new();
    loop {
        let read = spawn_blocking(move || content.next(PIECE).map(|bytes| (content, bytes)));
        let (rest, bytes) = read.await.map_err(|_| BackupError::TooLate)??;
        content = rest;
        if bytes.is_empty() {
            return Ok(hashes);
        }
        let hash = blake3::hash(&bytes).to_string();
        let key = format!("{folder}{hash}");
        match bucket.written(&key).await {
            Ok(time) if time.elapsed().is_ok_and(|age| age < MAX_REUSED_PIECE_AGE) => {}
            Ok(_) | Err(BucketError::Absent) => {
                bucket.put(&key, bytes.into(), Precondition::Always).await?
            }
            Err(trouble) => return Err(trouble.into()),
        }
        hashes.push(hash);
    }
}

/// Stores the audit lines between the last backup and this one, as far as this member has it.
async fn copy_audit(
    running: &Running,
    bucket: &Bucket,
    mut behind: u64,
    through: u64,
) -> Result<(), BackupError> {
    loop {
        let files = running.audit();
        let read = spawn_blocking(move || {
            let mut text = String::new();
            let mut last = behind;
            files.read(behind, &mut |line, read| {
                // Lines of one entry stay together.
                let wanted =
                    read.index <= through && ((text.len() as u64) < PIECE || read.index == last);
                if wanted {
                    text.push_str(line);
                    last = read.index;
                }
                wanted
            })?;
            Ok::<_, std::io::Error>((text, last))
        });
        let read = read.await.map_err(|_| BackupError::TooLate)?;
        let (text, last) = read
            .map_err(|error| BucketError::Refused(format!("can't read the audit log: {error}")))?;
        if text.is_empty() {
            return Ok(());
        }
        let key = format!("audit/{}/{last:020}.jsonl", running.cluster_id());
        bucket.put(&key, text.into(), Precondition::Always).await?;
        behind = last;
    }
}

/// Uploads the segments that no backup has yet. Returns the total size of all segments.
async fn copy_history(
    running: &Running,
    bucket: &Bucket,
    before: Option<&Manifest>,
    segments: u32,
) -> Result<u64, BackupError> {
    let (there, bytes) = before.map_or((0, 0), |before| (before.segments, before.history_bytes));
    let copy = |number: u32| async move {
        let files = std::sync::Arc::clone(&running.segments);
        let read = spawn_blocking(move || files.copy(number))
            .await
            .map_err(|_| BackupError::TooLate)?;
        let file: Bytes =
            read.map_err(|unreadable| BucketError::Refused(unreadable.to_string()))?;
        let length = file.len() as u64;
        bucket
            .put(
                &segment_key(running.cluster_id(), number),
                file,
                Precondition::Always,
            )
            .await?;
        Ok::<_, BackupError>(length)
    };
    let copied = stream::iter(there + 1..=segments)
        .map(copy)
        .buffered(MAX_CONCURRENT_REQUESTS);
    copied
        .try_fold(bytes, |sum, length| async move { Ok(sum + length) })
        .await
}

/// The newest backup of a cluster.
pub async fn newest_of(bucket: &Bucket, cluster_id: &str) -> Result<Option<Manifest>, BucketError> {
    for (name, _) in in_order(bucket.list(FOLDER).await?, cluster_id)
        .into_iter()
        .rev()
    {
        match read(bucket, &name).await {
            Ok(manifest) if manifest.cluster_id == cluster_id => return Ok(Some(manifest)),
            Ok(_) | Err(BucketError::Absent | BucketError::Foreign(_)) => {}
            Err(trouble) => return Err(trouble),
        }
    }
    Ok(None)
}

/// The backups of one cluster, oldest first. The log index in a name decides, since its date may be that of a wrong clock.
fn in_order(mut listed: Vec<(String, SystemTime)>, cluster_id: &str) -> Vec<(String, SystemTime)> {
    listed.retain(|(name, _)| is_of(name, cluster_id));
    listed.sort_by_key(|(name, _)| {
        name.rsplit('-')
            .nth(1)
            .and_then(|index| index.parse::<u64>().ok())
    });
    listed
}

fn is_of(name: &str, cluster_id: &str) -> bool {
    name.rsplit_once('-')
        .is_some_and(|(_, cluster)| cluster_id.starts_with(cluster))
}

/// Removes old pieces that no backup of the cluster refers to. Removes nothing if a manifest can't be read.
async fn remove_pieces(
    bucket: &Bucket,
    cluster_id: &str,
    written_before: SystemTime,
) -> Result<(), BucketError> {
    let is_old = |written: SystemTime| written < written_before;
    // Pieces are listed before manifests; a piece written in between is too young to be removed.
    let folder = pieces_of(cluster_id);
    let pieces = bucket.list(&folder).await?;
    let mut used = BTreeSet::new();
    for (name, _) in bucket
        .list(FOLDER)
        .await?
        .into_iter()
        .filter(|(name, _)| is_of(name, cluster_id))
    {
        match read(bucket, &name).await {
            Err(BucketError::Absent) => {}
            backup => used.extend(backup?.state),
        }
    }
    for (hash, _) in pieces
        .into_iter()
        .filter(|(hash, written)| !used.contains(hash) && is_old(*written))
    {
        let key = format!("{folder}{hash}");
        // The age is checked again: a backup in progress may have just rewritten the piece.
        if is_old(bucket.written(&key).await?) {
            bucket.delete(&key).await?;
        }
    }
    Ok(())
}
