//! The thread that turns states into files and back, at a pace that leaves the disk to the log.

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        mpsc::{Receiver, Sender, channel},
    },
    thread::{JoinHandle, sleep},
    time::{Duration, Instant},
};

use bytes::Bytes;
use coordinator_core::Input as CoreInput;
use replication::{
    Configuration, Input, ReplicaError, SnapshotFiles, SnapshotMetadata, Snapshots, Volume,
};
use scheduler::State;
use tokio::sync::watch;
use tracing::{info, warn};

use super::{queue, replica};
use crate::{
    cluster::address_book::Roster, exit::Ending, telemetry::metrics::Metrics, threads::inbox::Inbox,
};

/// The rate at which a snapshot is written.
const WRITE_BYTES_PER_SECOND: f64 = (64 << 20) as f64;
/// A piece is never larger, whatever the file says.
const PIECE_BYTES: usize = 256 << 20;

/// A message to the thread.
pub enum Message {
    /// Store this state.
    Store {
        index: u64,
        term: u64,
        state: Box<State>,
    },
    /// Load a snapshot that was received, into the core.
    Load(SnapshotMetadata),
}

/// The newest snapshot that is whole and durable here.
#[derive(Debug, Clone)]
pub struct NewestSnapshot {
    /// The snapshot's metadata.
    pub metadata: SnapshotMetadata,
    /// The number of history segments that the snapshot refers to.
    pub segments: u32,
}

impl NewestSnapshot {
    /// Describes a stored snapshot of `state`.
    pub fn of(metadata: SnapshotMetadata, state: &State) -> Self {
        Self {
            metadata,
            segments: state.segments().len() as u32,
        }
    }
}

/// The snapshot thread's dependencies.
pub struct Parts {
    /// Publishes the newest stored snapshot.
    pub newest: watch::Sender<Option<NewestSnapshot>>,
    /// The files.
    pub files: Arc<Mutex<SnapshotFiles>>,
    /// The roster, whose configuration is part of each snapshot.
    pub roster: Arc<Roster>,
    /// The core thread's inbox.
    pub core: Arc<Inbox>,
    /// The replica thread.
    pub replica: queue::Sender<replica::Message>,
    /// The handle that ends the process.
    pub ending: Ending,
    /// The metrics that record the durations of snapshots.
    pub metrics: Arc<Metrics>,
}

/// Starts the thread. It ends when its senders are gone.
pub fn start(parts: Parts) -> std::io::Result<(Sender<Message>, JoinHandle<()>)> {
    let (sender, inbox): (_, Receiver<Message>) = channel();
    let handle = super::spawn_in_background("snapshots", move || {
        for message in inbox {
            match message {
                Message::Store { index, term, state } => parts.store(index, term, *state),
                Message::Load(metadata) => parts.load(metadata),
            }
        }
    })?;
    Ok((sender, handle))
}

/// The reason why a snapshot can't be loaded.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotLoadError {
    /// The file is damaged.
    #[error(transparent)]
    Failure(#[from] ReplicaError),
    /// The file is intact, but this release can't decode it.
    #[error("snapshot {index} can't be read: {reason}")]
    Malformed { index: u64, reason: String },
}

/// Reads a snapshot's state.
pub fn load(
    files: &Mutex<SnapshotFiles>,
    metadata: &SnapshotMetadata,
) -> Result<State, SnapshotLoadError> {
    let content = files
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .load(metadata)?;
    decode(&content.into()).map_err(|reason| SnapshotLoadError::Malformed {
        index: metadata.index,
        reason,
    })
}

/// Decodes a snapshot's content into a state.
pub fn decode(content: &Bytes) -> Result<State, String> {
    let mut damage = Ok(());
    let state = State::decode(
        expand(content).map_while(|piece| piece.map_err(|why| damage = Err(why)).ok()),
    );
    damage?;
    state.map_err(|error| error.to_string())
}

/// The content of a snapshot of this state, piece by piece.
pub fn encode(state: &State) -> impl Iterator<Item = Vec<u8>> {
    state.encode().map(|piece| compress(&piece))
}

impl Parts {
    fn store(&self, index: u64, term: u64, state: State) {
        let begun = Instant::now();
        let result = write(
            &self.files,
            index,
            term,
            &self.roster.configuration_at(index),
            &state,
        );
        if let Ok(metadata) = &result {
            self.newest
                .send_replace(Some(NewestSnapshot::of(metadata.clone(), &state)));
        }
        drop(state);
        let stored = result.is_ok();
        match result {
            Ok(metadata) => {
                self.metrics.snapshot_stored(begun.elapsed());
                info!(
                    index,
                    bytes = metadata.size,
                    seconds = begun.elapsed().as_secs_f64(),
                    "snapshot stored"
                );
                // The send fails only when the process is ending.
                let _ = self
                    .replica
                    .send(replica::Message::Step(Input::SnapshotStored { metadata }));
            }
            Err(failure) if failure.exit_code() == 1 => {
                warn!(index, %failure, "can't store a snapshot; the log grows")
            }
            Err(failure) => self.ending.fail(&failure),
        }
        self.core.push(CoreInput::SnapshotEnded { index, stored });
    }

    fn load(&self, metadata: SnapshotMetadata) {
        let begun = Instant::now();
        match load(&self.files, &metadata) {
            Ok(state) => {
                info!(
                    index = metadata.index,
                    seconds = begun.elapsed().as_secs_f64(),
                    "snapshot loaded"
                );
                self.newest
                    .send_replace(Some(NewestSnapshot::of(metadata.clone(), &state)));
                self.core.push(CoreInput::Restored {
                    index: metadata.index,
                    state: Box::new(state),
                });
                let _ = self.replica.send(replica::Message::Loaded(metadata));
            }
            Err(SnapshotLoadError::Failure(failure)) => self.ending.fail(&failure),
            Err(malformed) => {
                tracing::error!(%malformed, "this coordinator can't go on");
                self.ending.end(crate::exit::Exit::Corrupt);
            }
        }
    }
}

/// The files are locked for one piece at a time, so that a follower can be sent another snapshot meanwhile.
fn write<V: Volume>(
    files: &Mutex<Snapshots<V>>,
    index: u64,
    term: u64,
    members: &Configuration,
    state: &State,
) -> Result<SnapshotMetadata, ReplicaError> {
    let locked = || files.lock().unwrap_or_else(PoisonError::into_inner);
    let mut incoming = locked().begin(index, term, members)?;
    for piece in state.encode() {
        let begun = Instant::now();
        let compressed = compress(&piece);
        locked().write(&mut incoming, &compressed)?;
        let due = Duration::from_secs_f64(compressed.len() as f64 / WRITE_BYTES_PER_SECOND);
        sleep(due.saturating_sub(begun.elapsed()));
    }
    locked().finish(incoming)
}

fn compress(piece: &[u8]) -> Vec<u8> {
    let compressed = lz4_flex::block::compress_prepend_size(piece);
    let mut framed = Vec::with_capacity(4 + compressed.len());
    framed.extend_from_slice(&(compressed.len() as u32).to_le_bytes());
    framed.extend_from_slice(&compressed);
    framed
}

/// Expands one piece at a time, since all together are nearly as large as the state. The caller stops at an error.
fn expand(content: &Bytes) -> impl Iterator<Item = Result<Bytes, &'static str>> {
    let mut rest = content.clone();
    std::iter::from_fn(move || (!rest.is_empty()).then(|| take_piece(&mut rest)))
}

fn take_piece(rest: &mut Bytes) -> Result<Bytes, &'static str> {
    let length = rest
        .first_chunk::<4>()
        .map(|bytes| u32::from_le_bytes(*bytes) as usize)
        .ok_or("a piece is cut")?;
    let end = length
        .checked_add(4)
        .filter(|end| *end <= rest.len())
        .ok_or("a piece is cut")?;
    let compressed = rest.slice(4..end);
    let size = compressed
        .first_chunk::<4>()
        .map_or(0, |bytes| u32::from_le_bytes(*bytes) as usize);
    if size > PIECE_BYTES {
        return Err("a piece is too large");
    }
    let piece = lz4_flex::block::decompress_size_prepended(&compressed)
        .map_err(|_| "a piece can't be expanded")?;
    *rest = rest.slice(end..);
    Ok(piece.into())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn pieces_come_back_as_they_were() {
        let pieces = [vec![7u8; 100_000], Vec::new(), b"state".to_vec()];
        let content: Vec<u8> = pieces.iter().flat_map(|piece| compress(piece)).collect();
        assert!(content.len() < 2_000);
        assert_eq!(
            expand(&content.clone().into())
                .map(Result::unwrap)
                .collect::<Vec<_>>(),
            pieces.map(Bytes::from)
        );
        assert!(
            expand(&Bytes::from(content[..content.len() - 1].to_vec())).any(|piece| piece.is_err())
        );
    }

    #[test]
    fn a_failed_write_does_not_block_the_next_snapshot() {
        let (sender, results) = channel();
        // A thread of its own turns a deadlock into a failure.
        std::thread::spawn(move || {
            let mut volume = replication::MemoryVolume::new();
            volume.fail_next_append();
            let files = Mutex::new(Snapshots::open(volume).unwrap());
            let stored = [1, 2].map(|index| {
                write(&files, index, 1, &Configuration::default(), &State::new()).is_ok()
            });
            let names = files.into_inner().unwrap().into_volume().names().unwrap();
            sender.send((stored, names.len())).unwrap();
        });
        assert_eq!(
            results.recv_timeout(Duration::from_secs(60)),
            Ok(([false, true], 1))
        );
    }
}
