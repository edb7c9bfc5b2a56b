//! Snapshots of the state: files that appear whole or not at all.
//!
//! ```text
//! content | metadata | magic 8 | length of the metadata 4 | crc32c over metadata, magic and length 4
//! ```
//!
//! The checksum of the content is in the metadata and travels with it, so that a receiver verifies what it wrote
//! before the file gets its name.

use std::{fs::File, io::Read, ops::Range, path::PathBuf};

use proto::internal::{Configuration, SnapshotMetadata};

use crate::{
    FileVolume, ReplicaError, Volume,
    error::corrupt,
    position::LogPosition,
    volume::{failed, rename_durably, settle},
};

#[cfg(test)]
mod tests;

const MAGIC: &[u8; 8] = b"MILLGSNP";
/// The size of the footer, which follows the metadata.
const FOOTER_BYTES: u64 = 16;
const FOOTER_MAGIC: Range<usize> = 0..8;
const FOOTER_METADATA_LENGTH: Range<usize> = 8..12;
const FOOTER_CHECKSUM: Range<usize> = 12..16;
const PIECE_BYTES: usize = 1 << 20;
const UNFINISHED: &str = ".new";
/// The number of snapshots kept: one may still be in transfer to a follower while the next is made.
const RETAINED_SNAPSHOTS: usize = 2;
const DAMAGED_CONTENT: &str = "the content doesn't fit its checksum";

/// The snapshots on a volume of their own.
#[derive(Debug)]
pub struct Snapshots<V> {
    volume: V,
    /// The stored snapshots, sorted by index.
    stored: Vec<SnapshotMetadata>,
    begun: u64,
}

/// A snapshot that is being written. Finish it or abandon it; what a crash leaves is removed at the next start.
#[derive(Debug)]
pub struct IncomingSnapshot {
    name: String,
    /// Size and checksum count what was written so far.
    metadata: SnapshotMetadata,
    announced: Option<SnapshotMetadata>,
}

impl IncomingSnapshot {
    /// Bytes written so far: the offset of the next chunk.
    pub fn size(&self) -> u64 {
        self.metadata.size
    }

    /// How the bytes written differ from those announced; `None` if they match, or nothing was announced.
    fn mismatch(&self) -> Option<&'static str> {
        let announced = self.announced.as_ref()?;
        if announced.size != self.metadata.size {
            return Some("its size is wrong");
        }
        if announced.checksum != self.metadata.checksum {
            return Some("its checksum is wrong");
        }
        None
    }
}

impl<V: Volume> Snapshots<V> {
    /// Opens the volume, syncs it, drops the page cache, removes what is unfinished and reads the footers.
    ///
    /// # Errors
    /// [`ReplicaError::Corrupt`] for a damaged footer; contents are verified when they are loaded.
    pub fn open(mut volume: V) -> Result<Snapshots<V>, ReplicaError> {
        let names = settle(&mut volume)?;
        let mut snapshots = Snapshots {
            volume,
            stored: Vec::new(),
            begun: 0,
        };

        for name in &names {
            if name.ends_with(UNFINISHED) {
                snapshots.remove(name)?;
            } else if is_snapshot_name(name) {
                let metadata = snapshots.read_metadata(name)?;
                snapshots.stored.push(metadata);
            }
        }

        snapshots.stored.sort_by_key(LogPosition::of_snapshot);
        Ok(snapshots)
    }

    /// All stored snapshots, oldest first.
    pub fn list(&self) -> &[SnapshotMetadata] {
        &self.stored
    }

    /// Begins a snapshot of this member's own state.
    pub fn begin(
        &mut self,
        index: u64,
        term: u64,
        members: &Configuration,
    ) -> Result<IncomingSnapshot, ReplicaError> {
        let metadata = SnapshotMetadata {
            index,
            term,
            configuration: Some(members.clone()),
            size: 0,
            checksum: 0,
        };
        self.begin_file(metadata, None)
    }

    /// Begins to receive a snapshot that a leader announced.
    pub fn receive(
        &mut self,
        announced: &SnapshotMetadata,
    ) -> Result<IncomingSnapshot, ReplicaError> {
        let metadata = SnapshotMetadata {
            size: 0,
            checksum: 0,
            ..announced.clone()
        };
        self.begin_file(metadata, Some(announced.clone()))
    }

    /// Adds bytes at the end. After a failure the snapshot is removed.
    pub fn write(
        &mut self,
        incoming: &mut IncomingSnapshot,
        bytes: &[u8],
    ) -> Result<(), ReplicaError> {
        self.append(&incoming.name, bytes)?;
        incoming.metadata.size += bytes.len() as u64;
        incoming.metadata.checksum = crc32c::crc32c_append(incoming.metadata.checksum, bytes);
        Ok(())
    }

    /// Makes the snapshot durable under its final name, and returns its metadata.
    ///
    /// # Errors
    /// [`ReplicaError::SnapshotDamaged`] if it isn't what was announced; it is removed then.
    pub fn finish(&mut self, incoming: IncomingSnapshot) -> Result<SnapshotMetadata, ReplicaError> {
        if let Some(reason) = incoming.mismatch() {
            self.remove(&incoming.name)?;
            return Err(ReplicaError::SnapshotDamaged {
                index: incoming.metadata.index,
                reason,
            });
        }

        let IncomingSnapshot { name, metadata, .. } = incoming;
        self.append(&name, &encode_metadata_and_footer(&metadata))?;
        rename_durably(&mut self.volume, &name, &snapshot_name(&metadata))?;

        // The rename has replaced any earlier file of the same index and term.
        let position = LogPosition::of_snapshot(&metadata);
        self.stored
            .retain(|stored| LogPosition::of_snapshot(stored) != position);
        self.stored.push(metadata.clone());
        self.stored.sort_by_key(LogPosition::of_snapshot);
        Ok(metadata)
    }

    /// Deletes an unfinished snapshot.
    pub fn abandon(&mut self, incoming: IncomingSnapshot) -> Result<(), ReplicaError> {
        self.remove(&incoming.name)
    }

    /// Stores a snapshot of this member's own state, chunk by chunk.
    pub fn store<C: AsRef<[u8]>>(
        &mut self,
        index: u64,
        term: u64,
        members: &Configuration,
        chunks: impl IntoIterator<Item = C>,
    ) -> Result<SnapshotMetadata, ReplicaError> {
        let mut incoming = self.begin(index, term, members)?;
        for chunk in chunks {
            self.write(&mut incoming, chunk.as_ref())?;
        }
        self.finish(incoming)
    }

    /// The whole content, verified.
    pub fn load(&self, metadata: &SnapshotMetadata) -> Result<Vec<u8>, ReplicaError> {
        let mut content = Vec::with_capacity(metadata.size as usize);
        while (content.len() as u64) < metadata.size {
            let piece = self.read(metadata, content.len() as u64, PIECE_BYTES)?;
            if piece.is_empty() {
                break;
            }
            content.extend_from_slice(&piece);
        }

        let is_intact =
            content.len() as u64 == metadata.size && crc32c::crc32c(&content) == metadata.checksum;
        if !is_intact {
            let path = self.volume.path(&snapshot_name(metadata));
            return Err(corrupt(path, 0, DAMAGED_CONTENT));
        }
        Ok(content)
    }

    /// Up to `length` bytes of the content from `offset` on, to send; empty at its end. Not verified: the receiver
    /// does that.
    ///
    /// # Errors
    /// [`ReplicaError::SnapshotMissing`] once it was pruned.
    pub fn read(
        &self,
        metadata: &SnapshotMetadata,
        offset: u64,
        length: usize,
    ) -> Result<Vec<u8>, ReplicaError> {
        if !self.is_stored(LogPosition::of_snapshot(metadata)) {
            return Err(ReplicaError::SnapshotMissing {
                index: metadata.index,
            });
        }

        // The metadata follows the content in the same file, and must not be read with it.
        let content_left = metadata.size.saturating_sub(offset);
        let length = length.min(usize::try_from(content_left).unwrap_or(usize::MAX));
        self.read_file(&snapshot_name(metadata), offset, length)
    }

    /// Deletes old snapshots. The newest two up to `durable_index` (which the log has durably recorded) are kept, and
    /// so are all later snapshots, which may still have to be installed.
    pub fn prune(&mut self, durable_index: u64) -> Result<(), ReplicaError> {
        let recorded_count = self
            .stored
            .iter()
            .filter(|metadata| metadata.index <= durable_index)
            .count();
        let surplus_count = recorded_count.saturating_sub(RETAINED_SNAPSHOTS);

        let oldest: Vec<SnapshotMetadata> = self.stored.drain(..surplus_count).collect();
        for metadata in oldest {
            self.remove(&snapshot_name(&metadata))?;
        }
        Ok(())
    }

    /// Removes a snapshot that the log doesn't know.
    pub(crate) fn discard(&mut self, metadata: &SnapshotMetadata) -> Result<(), ReplicaError> {
        self.stored.retain(|stored| stored != metadata);
        self.remove(&snapshot_name(metadata))
    }

    /// Returns the volume without syncing, to simulate a crash.
    pub fn into_volume(self) -> V {
        self.volume
    }

    /// The volume, for injecting faults.
    pub fn volume_mut(&mut self) -> &mut V {
        &mut self.volume
    }

    fn is_stored(&self, position: LogPosition) -> bool {
        self.stored
            .iter()
            .any(|stored| LogPosition::of_snapshot(stored) == position)
    }

    fn begin_file(
        &mut self,
        metadata: SnapshotMetadata,
        announced: Option<SnapshotMetadata>,
    ) -> Result<IncomingSnapshot, ReplicaError> {
        self.begun += 1;
        let name = format!("incoming-{}{UNFINISHED}", self.begun);
        self.volume
            .create(&name)
            .map_err(failed("create", self.volume.path(&name)))?;

        Ok(IncomingSnapshot {
            name,
            metadata,
            announced,
        })
    }

    /// A file that can't be written is removed, or it would keep a full disk full.
    fn append(&mut self, name: &str, bytes: &[u8]) -> Result<(), ReplicaError> {
        let written = self.volume.append(name, bytes);
        if written.is_err() {
            // The removal may well fail too; the next start does it then.
            let _ = self.volume.remove(name);
        }
        written.map_err(failed("write", self.volume.path(name)))
    }

    fn remove(&mut self, name: &str) -> Result<(), ReplicaError> {
        self.volume
            .remove(name)
            .map_err(failed("remove", self.volume.path(name)))
    }

    fn read_file(&self, name: &str, offset: u64, length: usize) -> Result<Vec<u8>, ReplicaError> {
        self.volume
            .read(name, offset, length)
            .map_err(failed("read", self.volume.path(name)))
    }

    /// Reads the metadata at the end of a snapshot's file, and checks that it belongs to that file.
    fn read_metadata(&self, name: &str) -> Result<SnapshotMetadata, ReplicaError> {
        let path = self.volume.path(name);
        let file_length = self
            .volume
            .length(name)
            .map_err(failed("measure", path.clone()))?;
        let Some(footer_start) = file_length.checked_sub(FOOTER_BYTES) else {
            return Err(corrupt(path, 0, "it is too short for a snapshot"));
        };
        let damaged = || corrupt(path.clone(), footer_start, "the footer is damaged");

        let footer = self.read_file(name, footer_start, FOOTER_BYTES as usize)?;
        let metadata_length = u32_at(&footer, FOOTER_METADATA_LENGTH).ok_or_else(damaged)?;
        let content_length = footer_start
            .checked_sub(u64::from(metadata_length))
            .ok_or_else(damaged)?;

        let encoded = self.read_file(name, content_length, metadata_length as usize)?;
        let metadata = decode_metadata(&encoded, &footer).ok_or_else(damaged)?;

        if metadata.size != content_length || snapshot_name(&metadata) != name {
            return Err(corrupt(
                path,
                content_length,
                "the metadata is another snapshot's",
            ));
        }
        Ok(metadata)
    }
}

/// The open content of a stored snapshot, which stays readable after the snapshot is removed.
#[derive(Debug)]
pub struct SnapshotContent {
    path: PathBuf,
    file: File,
    left: u64,
    checksum: u32,
    expected: u32,
}

impl Snapshots<FileVolume> {
    /// Opens the content of a stored snapshot.
    ///
    /// # Errors
    /// [`ReplicaError::Io`], if it is gone already.
    pub fn open_content(
        &self,
        metadata: &SnapshotMetadata,
    ) -> Result<SnapshotContent, ReplicaError> {
        let path = self.volume.path(&snapshot_name(metadata));
        let file = File::open(&path).map_err(failed("open", path.clone()))?;
        Ok(SnapshotContent {
            path,
            file,
            left: metadata.size,
            checksum: 0,
            expected: metadata.checksum,
        })
    }
}

impl SnapshotContent {
    /// Reads the next `length` bytes; fewer at the end, and none after it.
    ///
    /// # Errors
    /// [`ReplicaError::Corrupt`] with the last bytes, if all together aren't what was stored.
    pub fn next(&mut self, length: u64) -> Result<Vec<u8>, ReplicaError> {
        let mut bytes = vec![0; length.min(self.left) as usize];
        self.file
            .read_exact(&mut bytes)
            .map_err(failed("read", self.path.clone()))?;

        self.left -= bytes.len() as u64;
        self.checksum = crc32c::crc32c_append(self.checksum, &bytes);

        if self.left == 0 && self.checksum != self.expected {
            return Err(corrupt(self.path.clone(), 0, DAMAGED_CONTENT));
        }
        Ok(bytes)
    }
}

fn snapshot_name(metadata: &SnapshotMetadata) -> String {
    format!("snapshot-{:016x}-{:016x}", metadata.index, metadata.term)
}

fn is_snapshot_name(name: &str) -> bool {
    name.starts_with("snapshot-")
}

/// The bytes that follow a snapshot's content in its file.
fn encode_metadata_and_footer(metadata: &SnapshotMetadata) -> Vec<u8> {
    let mut bytes = metadata.encode_to_vec();
    let metadata_length = bytes.len() as u32;
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&metadata_length.to_le_bytes());

    let checksum = crc32c::crc32c(&bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes
}

/// Decodes the metadata, if its footer has the right magic and checksum.
fn decode_metadata(encoded: &[u8], footer: &[u8]) -> Option<SnapshotMetadata> {
    let stored_checksum = u32_at(footer, FOOTER_CHECKSUM)?;
    let checksum = crc32c::crc32c_append(crc32c::crc32c(encoded), &footer[..FOOTER_CHECKSUM.start]);
    if &footer[FOOTER_MAGIC] != MAGIC || checksum != stored_checksum {
        return None;
    }

    SnapshotMetadata::decode(encoded).ok()
}

fn u32_at(bytes: &[u8], field: Range<usize>) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(field)?.try_into().ok()?))
}
