//! A layer in the store: its regular files under numbers, and a list of the changes that it makes to a root.
//!
//! *Invariant*: no path of an archive is given to the kernel here. Of a file only the content, the time and the
//! permissions are kept: no owner, no setuid bit, no extended attribute.

use std::{
    fs::Permissions,
    io::{self, BufRead, BufReader, BufWriter, Read, Write},
    os::unix::fs::PermissionsExt,
    path::Path,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use prost::Message;

use super::{
    ImageError, modes,
    store::{BLOCK, Draft},
};
use crate::files;

/// The version of what the store keeps of layers and roots. It is part of their names, so that no release uses another's.
pub const FORMAT: u32 = 2;
const CHANGES: &str = "changes";
/// The most entries of a layer, and of a whole image.
pub const MAX_ENTRIES: u64 = 2_000_000;
pub const TOO_MANY: ImageError = ImageError::Invalid {
    why: "it has more than 2,000,000 entries",
};
const FAULTY: ImageError = ImageError::Invalid {
    why: "the unpacker of a layer has sent an invalid entry",
};
const MAX_FRAME_BYTES: u32 = 1 << 20;
/// `PATH_MAX`.
pub const MAX_PATH_BYTES: usize = 4_096;

/// One entry of a layer.
#[derive(Message)]
pub struct Change {
    #[prost(enumeration = "Kind", tag = "1")]
    pub kind: i32,
    /// See [`normalized`].
    #[prost(bytes, tag = "2")]
    pub path: Vec<u8>,
    /// A file's name in the layer's folder, or a link's target.
    #[prost(bytes, tag = "3")]
    pub target: Vec<u8>,
    /// See [`modes`].
    #[prost(uint32, tag = "4")]
    pub mode: u32,
    #[prost(uint32, tag = "5")]
    pub modified_seconds: u32,
}

impl Change {
    pub fn modified(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(self.modified_seconds.into())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
pub enum Kind {
    Folder = 0,
    File = 1,
    SymbolicLink = 2,
    HardLink = 3,
    /// Removes a path of lower layers.
    Whiteout = 4,
    /// Removes all that lower layers have in a folder.
    Opaque = 5,
    Pipe = 6,
}

/// A message of the unpacker. Each change has a frame, and that of a file is followed by at least one with content. An empty
/// frame in place of a change ends the layer.
#[derive(Message)]
pub struct Frame {
    #[prost(message, optional, tag = "1")]
    pub change: Option<Change>,
    /// The bytes of the whole file.
    #[prost(uint64, tag = "2")]
    pub size: u64,
    #[prost(bytes = "bytes", tag = "5")]
    pub content: Bytes,
    /// The reason why the archive is refused; any frame may say that.
    #[prost(string, tag = "6")]
    pub refusal: String,
}

impl Frame {
    pub fn write(&self, frames: &mut impl Write) -> io::Result<()> {
        let encoded = self.encode_to_vec();
        frames.write_all(&(encoded.len() as u32).to_le_bytes())?;
        frames.write_all(&encoded)
    }

    /// The next frame. A refusal is a failure, and so is the end of the stream.
    pub fn read(frames: &mut impl Read) -> Result<Self, ImageError> {
        let stopped = |error: io::Error| {
            io::Error::other(format!("the unpacker of a layer has stopped: {error}"))
        };
        let mut length = [0; 4];
        frames.read_exact(&mut length).map_err(stopped)?;
        let length = u32::from_le_bytes(length);
        if length > MAX_FRAME_BYTES {
            return Err(FAULTY);
        }
        let mut encoded = vec![0_u8; length as usize];
        frames.read_exact(&mut encoded).map_err(stopped)?;
        let frame = Self::decode(Bytes::from(encoded)).map_err(|_| FAULTY)?;
        if frame.refusal.is_empty() {
            Ok(frame)
        } else {
            Err(ImageError::Refused { why: frame.refusal })
        }
    }
}

/// Stores what an unpacker sends. The archive may have taken that process over, so each frame is checked.
pub fn store(mut frames: impl Read, draft: &mut Draft) -> Result<(), ImageError> {
    let mut changes = BufWriter::new(files::create(&draft.folder.join(CHANGES), 0o600)?);
    for number in 1..=MAX_ENTRIES + 1 {
        let mut frame = Frame::read(&mut frames)?;
        let Some(change) = frame.change.take() else {
            return Ok(changes.flush()?);
        };
        let change = checked(change, number)?;
        let encoded = change.encode_to_vec();
        draft.reserve(encoded.len() as u64 + 2)?;
        changes.write_all(&(encoded.len() as u16).to_le_bytes())?;
        changes.write_all(&encoded)?;
        if change.kind() == Kind::File {
            store_file(&change, frame.size, &mut frames, number, draft)?;
        }
    }
    Err(TOO_MANY)
}

/// Goes through the changes of a stored layer, in the order of its archive.
pub fn replay(
    folder: &Path,
    mut apply: impl FnMut(&Change) -> Result<(), ImageError>,
) -> Result<(), ImageError> {
    let mut changes = BufReader::new(files::open(&folder.join(CHANGES))?);
    while !changes.fill_buf()?.is_empty() {
        let mut length = [0; 2];
        changes.read_exact(&mut length)?;
        let mut encoded = vec![0; u16::from_le_bytes(length).into()];
        changes.read_exact(&mut encoded)?;
        apply(&Change::decode(&encoded[..]).map_err(io::Error::other)?)?;
    }
    Ok(())
}

fn checked(change: Change, number: u64) -> Result<Change, ImageError> {
    let kind = change.kind();
    let path = normalized(&change.path)?;
    if (path.is_empty() && kind != Kind::Opaque) || change.target.len() >= MAX_PATH_BYTES {
        return Err(FAULTY);
    }
    let target = match kind {
        Kind::File => number.to_string().into_bytes(),
        Kind::HardLink => normalized(&change.target)?,
        Kind::SymbolicLink => change.target,
        Kind::Folder | Kind::Whiteout | Kind::Opaque | Kind::Pipe => Vec::new(),
    };
    let mode = if kind == Kind::Folder {
        modes::stored_directory(change.mode)
    } else {
        modes::stored(change.mode)
    };
    Ok(Change {
        kind: kind.into(),
        path,
        target,
        mode,
        modified_seconds: change.modified_seconds,
    })
}

fn store_file(
    change: &Change,
    size: u64,
    frames: &mut impl Read,
    number: u64,
    draft: &mut Draft,
) -> Result<(), ImageError> {
    let mut file = files::create(&draft.folder.join(number.to_string()), 0o600)?;
    let mut left = size;
    loop {
        let piece = Frame::read(frames)?.content;
        left = left.checked_sub(piece.len() as u64).ok_or(FAULTY)?;
        draft.reserve((piece.len() as u64).max(1).next_multiple_of(BLOCK))?;
        file.write_all(&piece)?;
        if left == 0 {
            break;
        }
    }
    file.set_permissions(Permissions::from_mode(change.mode))?;
    // Python's compiled modules are valid only with the times of their sources.
    Ok(file.set_modified(change.modified())?)
}

/// A path relative to the root, without empty parts and `.`; the root itself is empty.
pub fn normalized(path: &[u8]) -> Result<Vec<u8>, ImageError> {
    if path.len() >= MAX_PATH_BYTES {
        return Err(ImageError::entry(path, "its path is too long"));
    }
    let parts: Vec<&[u8]> = path
        .split(|byte| *byte == b'/')
        .filter(|part| !matches!(*part, b"" | b"."))
        .collect();
    if parts.contains(&&b".."[..]) {
        Err(ImageError::entry(path, "its path contains `..`"))
    } else {
        Ok(parts.join(&b'/'))
    }
}

/// The parent and the last part of a normalized path.
pub fn split(path: &[u8]) -> (&[u8], &[u8]) {
    path.iter()
        .rposition(|byte| *byte == b'/')
        .map_or((&[], path), |at| (&path[..at], &path[at + 1..]))
}
