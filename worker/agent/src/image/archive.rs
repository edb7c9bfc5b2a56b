//! The parser of a layer's tar archive. It runs in the unpacker, and can only read and write.

use std::{
    cell::Cell,
    io::{self, BufRead, BufReader, Read, Write},
};

use tar::EntryType;

use super::{
    ImageError,
    layer::{Change, Frame, Kind, MAX_ENTRIES, MAX_PATH_BYTES, TOO_MANY, normalized, split},
    zstd,
};

/// The most header bytes between two files. The `tar` crate reads long names and extensions into memory.
const MAX_HEADER_BYTES: u64 = 1 << 20;
/// A layer unpacks to at most so many bytes, and [`MAX_RATIO`] times its own size on top.
const FREE_BYTES: u64 = 1 << 30;
const MAX_RATIO: u64 = 100;
/// The unit of a tar archive.
const BLOCK_BYTES: u64 = 512;
const BUFFER_BYTES: usize = 256 << 10;
/// The mode of an entry whose header has none.
const UNKNOWN_MODE: u32 = 0o755;

/// Turns an archive of `size` bytes into frames. A fault of the archive is told in the last frame.
pub fn parse(archive: impl Read, size: u64, frames: &mut impl Write) -> io::Result<()> {
    let refusal = match send_entries(archive, size, frames) {
        Ok(()) => String::new(),
        Err(ImageError::Io(error)) => return Err(error),
        Err(failure) => failure.to_string().chars().take(1_000).collect(),
    };
    Frame {
        refusal,
        ..Frame::default()
    }
    .write(frames)?;
    frames.flush()
}

fn send_entries(archive: impl Read, size: u64, frames: &mut impl Write) -> Result<(), ImageError> {
    let allowance = Cell::new(MAX_HEADER_BYTES);
    let is_behind_file = Cell::new(false);
    let padded = Padded {
        source: decompressed(archive)?,
        position: 0,
        is_behind_file: &is_behind_file,
    };
    let mut archive = tar::Archive::new(Metered {
        source: padded,
        allowance: &allowance,
    });
    let mut left = size.saturating_mul(MAX_RATIO).saturating_add(FREE_BYTES);
    for (number, entry) in (1_u64..).zip(archive.entries().map_err(ImageError::Archive)?) {
        let mut entry = entry.map_err(ImageError::Archive)?;
        let bomb = ImageError::Invalid {
            why: "a layer unpacks to more than 1 GiB and 100 times its size",
        };
        left = left
            .checked_sub(
                entry
                    .size()
                    .saturating_add(MAX_HEADER_BYTES - allowance.get()),
            )
            .ok_or(bomb)?;
        if number > MAX_ENTRIES {
            return Err(TOO_MANY);
        }
        match change(&entry)? {
            Some(change) if change.kind() == Kind::File => {
                allowance.set(entry.size());
                send_file(&mut entry, change, frames)?;
            }
            other => {
                // A whiteout, for example, may have content.
                if io::copy(&mut entry, &mut io::sink()).map_err(ImageError::Archive)?
                    < entry.size()
                {
                    return Err(ImageError::Archive(io::ErrorKind::UnexpectedEof.into()));
                }
                other.into_iter().try_for_each(|change| {
                    Frame {
                        change: Some(change),
                        ..Frame::default()
                    }
                    .write(frames)
                })?;
            }
        }
        is_behind_file.set(true);
        allowance.set(MAX_HEADER_BYTES);
    }
    Ok(())
}

/// The first bytes decide, not a manifest's media type: a digest must mean the same files to all who share the layer.
fn decompressed<'a>(archive: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut archive = BufReader::with_capacity(BUFFER_BYTES, archive);
    Ok(match archive.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(archive)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            Box::new(zstd::Decoder::new(archive))
        }
        _ => Box::new(archive),
    })
}

/// The change that an entry makes; `None` for one that is left out.
fn change(entry: &tar::Entry<'_, impl Read>) -> Result<Option<Change>, ImageError> {
    let path = normalized(&entry.path_bytes())?;
    let link = entry.link_name_bytes().unwrap_or_default();
    let (parent, name) = split(&path);
    if let Some(removed) = name.strip_prefix(b".wh.") {
        let (kind, path) = match removed {
            b".wh..opq" => (Kind::Opaque, parent.to_vec()),
            b"" | b"." => return Err(ImageError::entry(&path, "the whiteout names no file")),
            name => (Kind::Whiteout, normalized(&[parent, b"/", name].concat())?),
        };
        return Ok(Some(Change {
            kind: kind.into(),
            path,
            ..Change::default()
        }));
    }
    let (kind, target) = match entry.header().entry_type() {
        // The sandbox's own /dev covers the image's.
        _ if path.is_empty() || path.starts_with(b"dev/") => return Ok(None),
        // Devices would not work in a sandbox.
        EntryType::Char | EntryType::Block | EntryType::XGlobalHeader => return Ok(None),
        EntryType::Fifo => (Kind::Pipe, Vec::new()),
        // Old archives mark a directory only by a slash.
        EntryType::Regular if entry.path_bytes().ends_with(b"/") => (Kind::Folder, Vec::new()),
        EntryType::Directory => (Kind::Folder, Vec::new()),
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
            (Kind::File, Vec::new())
        }
        EntryType::Symlink if link.len() < MAX_PATH_BYTES => {
            (Kind::SymbolicLink, link.into_owned())
        }
        EntryType::Link => (Kind::HardLink, normalized(&link)?),
        _ => {
            return Err(ImageError::entry(
                &path,
                "it is not a file, a directory or a valid link",
            ));
        }
    };
    let modified = entry.header().mtime().unwrap_or_default();
    Ok(Some(Change {
        kind: kind.into(),
        path,
        target,
        mode: entry.header().mode().unwrap_or(UNKNOWN_MODE),
        modified_seconds: u32::try_from(modified).unwrap_or(u32::MAX),
    }))
}

fn send_file(
    entry: &mut tar::Entry<'_, impl Read>,
    change: Change,
    frames: &mut impl Write,
) -> Result<(), ImageError> {
    let mut left = entry.size();
    Frame {
        change: Some(change),
        size: left,
        ..Frame::default()
    }
    .write(frames)?;
    loop {
        let mut piece = vec![0_u8; left.min(BUFFER_BYTES as u64) as usize];
        entry.read_exact(&mut piece).map_err(ImageError::Archive)?;
        left -= piece.len() as u64;
        Frame {
            content: piece.into(),
            ..Frame::default()
        }
        .write(frames)?;
        if left == 0 {
            return Ok(());
        }
    }
}

/// Supplies the padding behind the last file where an archive ends without it, as those of `umoci insert` do. Go's reader,
/// which other runtimes use, accepts that. An archive that ends within a header or a file is still too short.
struct Padded<'a, R> {
    source: R,
    position: u64,
    /// Set when an entry's content was read, and cleared at the end of its block.
    is_behind_file: &'a Cell<bool>,
}

impl<R: Read> Read for Padded<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let padding = self.position.next_multiple_of(BLOCK_BYTES) - self.position;
        if padding == 0 {
            self.is_behind_file.set(false);
        }
        let mut count = self.source.read(buffer)?;
        if count == 0 && self.is_behind_file.get() {
            count = buffer.len().min(padding as usize);
            buffer[..count].fill(0);
        }
        self.position += count as u64;
        Ok(count)
    }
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
        self.allowance.set(
            left.ok_or_else(|| io::Error::other("the headers of an entry have more than 1 MiB"))?,
        );
        Ok(count)
    }
}
