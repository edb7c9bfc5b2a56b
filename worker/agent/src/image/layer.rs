//! A layer in the store: its regular files under numbers, and a list of the changes that it makes to a root.
//!
//! *Invariant*: no path of an archive is given to the kernel here. Of a file only the content, the time and whether it is
//! executable are kept: no owner, no setuid bit, no extended attribute.

use std::{
    cell::Cell,
    fs::Permissions,
    io::{self, BufRead, BufReader, BufWriter, Read, Write},
    os::unix::fs::PermissionsExt,
    path::Path,
    time::{Duration, SystemTime},
};

use prost::Message;
use tar::EntryType;

use super::{
    Failure,
    store::{BLOCK, Draft},
    zstd,
};
use crate::files;

const CHANGES: &str = "changes";
/// The most entries of a layer, and of a whole image.
pub const MAX_ENTRIES: u64 = 2_000_000;
pub const TOO_MANY: Failure = Failure::Invalid { why: "it has more than 2,000,000 entries" };
/// `PATH_MAX`.
const MAX_PATH_BYTES: usize = 4_096;
/// The most header bytes between two files. The `tar` crate reads long names and extensions into memory.
const MAX_HEADER_BYTES: u64 = 1 << 20;
/// A layer unpacks to at most so many bytes, and [`MAX_RATIO`] times its own size on top.
const FREE_BYTES: u64 = 1 << 30;
const MAX_RATIO: u64 = 100;
const BUFFER_BYTES: usize = 256 << 10;

/// One entry of a layer.
#[derive(Message)]
pub struct Change {
    #[prost(enumeration = "Kind", tag = "1")]
    pub kind: i32,
    /// See [`normalized`].
    #[prost(bytes, tag = "2")]
    pub path: Vec<u8>,
    /// Of a file, its name in the layer's folder; of a link, where it leads.
    #[prost(bytes, tag = "3")]
    pub target: Vec<u8>,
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
}

/// Unpacks an archive of `size` bytes.
pub fn unpack(archive: impl Read, size: u64, draft: &mut Draft) -> Result<(), Failure> {
    let allowance = Cell::new(MAX_HEADER_BYTES);
    let mut archive = tar::Archive::new(Metered { source: decompressed(archive)?, allowance: &allowance });
    let mut changes = BufWriter::new(files::create(&draft.folder.join(CHANGES), 0o600)?);
    let (mut left, mut buffer) = (size.saturating_mul(MAX_RATIO).saturating_add(FREE_BYTES), vec![0; BUFFER_BYTES]);
    for (number, entry) in (1..).zip(archive.entries().map_err(Failure::Archive)?) {
        let mut entry = entry.map_err(Failure::Archive)?;
        let bomb = Failure::Invalid { why: "a layer unpacks to more than 1 GiB and 100 times its size" };
        left = left.checked_sub(entry.size().saturating_add(MAX_HEADER_BYTES - allowance.get())).ok_or(bomb)?;
        if number > MAX_ENTRIES {
            return Err(TOO_MANY);
        }
        if let Some(change) = change(&entry, number)? {
            let encoded = change.encode_to_vec();
            draft.reserve(encoded.len() as u64 + 2)?;
            changes.write_all(&(encoded.len() as u16).to_le_bytes())?;
            changes.write_all(&encoded)?;
            if change.kind() == Kind::File {
                allowance.set(entry.size());
                extract(&mut entry, number, draft, &mut buffer)?;
            }
        }
        allowance.set(MAX_HEADER_BYTES);
    }
    Ok(changes.flush()?)
}

/// Goes through the changes of a stored layer, in the order of its archive.
pub fn replay(folder: &Path, mut apply: impl FnMut(&Change) -> Result<(), Failure>) -> Result<(), Failure> {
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

/// The first bytes decide, not a manifest's media type: a digest must mean the same files to all who share the layer.
fn decompressed<'a>(archive: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut archive = BufReader::with_capacity(BUFFER_BYTES, archive);
    Ok(match archive.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(archive)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Box::new(zstd::Decoder::new(archive)),
        _ => Box::new(archive),
    })
}

/// What an entry does; `None` for one that is left out.
fn change(entry: &tar::Entry<'_, impl Read>, number: u64) -> Result<Option<Change>, Failure> {
    let path = normalized(&entry.path_bytes())?;
    let (link, (parent, name)) = (entry.link_name_bytes().unwrap_or_default(), split(&path));
    if let Some(removed) = name.strip_prefix(b".wh.") {
        let (kind, path) = match removed {
            b".wh..opq" => (Kind::Opaque, parent.to_vec()),
            b"" | b"." => return Err(Failure::entry(&path, "the whiteout names no file")),
            name => (Kind::Whiteout, normalized(&[parent, b"/", name].concat())?),
        };
        return Ok(Some(Change { kind: kind.into(), path, target: Vec::new() }));
    }
    let (kind, target) = match entry.header().entry_type() {
        // Many base images have device nodes in /dev, which the sandbox's own covers.
        _ if path.is_empty() || path.starts_with(b"dev/") => return Ok(None),
        EntryType::Fifo | EntryType::XGlobalHeader => return Ok(None),
        EntryType::Directory => (Kind::Folder, Vec::new()),
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => (Kind::File, number.to_string().into()),
        EntryType::Symlink if link.len() < MAX_PATH_BYTES => (Kind::SymbolicLink, link.into_owned()),
        EntryType::Link => (Kind::HardLink, normalized(&link)?),
        EntryType::Char | EntryType::Block => return Err(Failure::entry(&path, "it is a device node")),
        _ => return Err(Failure::entry(&path, "it is no file, folder or valid link")),
    };
    Ok(Some(Change { kind: kind.into(), path, target }))
}

fn extract(
    entry: &mut tar::Entry<'_, impl Read>,
    number: u64,
    draft: &mut Draft,
    buffer: &mut [u8],
) -> Result<(), Failure> {
    let mut file = files::create(&draft.folder.join(number.to_string()), 0o600)?;
    let mut left = entry.size();
    loop {
        let piece = &mut buffer[..left.min(BUFFER_BYTES as u64) as usize];
        entry.read_exact(piece).map_err(Failure::Archive)?;
        draft.reserve((piece.len() as u64).max(1).next_multiple_of(BLOCK))?;
        file.write_all(piece)?;
        left -= piece.len() as u64;
        if left == 0 {
            break;
        }
    }
    let is_executable = entry.header().mode().map_err(Failure::Archive)? & 0o111 != 0;
    file.set_permissions(Permissions::from_mode(if is_executable { 0o755 } else { 0o644 }))?;
    // Python's compiled modules are valid only with the times of their sources.
    let seconds = entry.header().mtime().unwrap_or_default().min(u32::MAX.into());
    Ok(file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds))?)
}

/// A path relative to the root, without empty parts and `.`; the root itself is empty.
pub fn normalized(path: &[u8]) -> Result<Vec<u8>, Failure> {
    if path.len() >= MAX_PATH_BYTES {
        return Err(Failure::entry(path, "its path is too long"));
    }
    let parts: Vec<&[u8]> = path.split(|byte| *byte == b'/').filter(|part| !matches!(*part, b"" | b".")).collect();
    if parts.contains(&&b".."[..]) {
        Err(Failure::entry(path, "its path contains `..`"))
    } else {
        Ok(parts.join(&b'/'))
    }
}

/// The parent and the last part of a normalized path.
pub fn split(path: &[u8]) -> (&[u8], &[u8]) {
    path.iter().rposition(|byte| *byte == b'/').map_or((&[], path), |at| (&path[..at], &path[at + 1..]))
}

/// Fails when more is read than it was allowed.
struct Metered<'a, R> {
    source: R,
    allowance: &'a Cell<u64>,
}

impl<R: Read> Read for Metered<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        let left = self.allowance.get().checked_sub(count as u64);
        self.allowance.set(left.ok_or_else(|| io::Error::other("the headers of an entry have more than 1 MiB"))?);
        Ok(count)
    }
}
