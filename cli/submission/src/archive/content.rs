//! The bytes of an archive, produced from the files as they are read, so that none is stored on this machine.
//!
//! A directory is an uncompressed tar without times or owners. The same names, modes and contents give the same bytes.
//! A pack is the bytes of its parts, one after another.

use std::{
    fs::File,
    io::{self, Cursor, Read},
    path::Path,
    slice,
};

use proto::v1::ArchiveFormat;
use tar::{EntryType, Header};

use super::listing::{Entry, Kind, Listing};

const BLOCK_BYTES: u64 = 512;
/// A tar ends with two blocks of zeros.
const END_BYTES: u64 = 2 * BLOCK_BYTES;

/// Reads an archive from its start. It is shorter than its listing says if a file has shrunk.
pub(super) struct Content<'a> {
    root: &'a Path,
    entries: slice::Iter<'a, Entry>,
    /// The rest of the current entry.
    current: Box<dyn Read + Send + 'a>,
    /// The remaining parts of a pack.
    parts: slice::Iter<'a, Listing>,
    /// The part behind the last entry, or the one file.
    last: Option<Last>,
}

enum Last {
    EndOfTar,
    File { size: u64 },
}

impl<'a> Content<'a> {
    pub fn of(listing: &'a Listing) -> Self {
        let last = if !listing.parts.is_empty() {
            None
        } else if listing.format == ArchiveFormat::Tar {
            Some(Last::EndOfTar)
        } else {
            Some(Last::File { size: listing.size })
        };
        Self {
            root: &listing.root,
            entries: listing.entries.iter(),
            current: Box::new(io::empty()),
            parts: listing.parts.iter(),
            last,
        }
    }

    fn next_piece(&mut self) -> io::Result<Option<Box<dyn Read + Send + 'a>>> {
        if let Some(part) = self.parts.next() {
            return Ok(Some(Box::new(Self::of(part))));
        }
        let Some(entry) = self.entries.next() else {
            return Ok(match self.last.take() {
                Some(Last::EndOfTar) => Some(Box::new(io::repeat(0).take(END_BYTES))),
                Some(Last::File { size }) => Some(Box::new(open(self.root)?.take(size))),
                None => None,
            });
        };
        let header = Cursor::new(header(entry)?);
        let Kind::File { size } = entry.kind else {
            return Ok(Some(Box::new(header)));
        };
        let padding = io::repeat(0).take(size.next_multiple_of(BLOCK_BYTES) - size);
        Ok(Some(Box::new(
            header
                .chain(open(&self.root.join(&entry.path))?.take(size))
                .chain(padding),
        )))
    }
}

impl Read for Content<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let length = self.current.read(buffer)?;
            if length > 0 || buffer.is_empty() {
                return Ok(length);
            }
            let Some(next) = self.next_piece()? else {
                return Ok(0);
            };
            self.current = next;
        }
    }
}

/// The size of the tar with these entries.
pub(super) fn tar_size(entries: &[Entry]) -> io::Result<u64> {
    entries.iter().try_fold(END_BYTES, |sum, entry| {
        let content = if let Kind::File { size } = entry.kind {
            size.next_multiple_of(BLOCK_BYTES)
        } else {
            0
        };
        Ok(sum
            .saturating_add(content)
            .saturating_add(header(entry)?.len() as u64))
    })
}

/// The blocks before an entry's content: its header, and those of a long name or target.
fn header(entry: &Entry) -> io::Result<Vec<u8>> {
    let mut header = Header::new_gnu();
    let mut tar = tar::Builder::new(Vec::new());
    let (kind, size) = match entry.kind {
        Kind::Directory => (EntryType::Directory, 0),
        Kind::File { size } => (EntryType::Regular, size),
        Kind::Link { .. } => (EntryType::Symlink, 0),
    };
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_mode(entry.mode);
    header.set_uid(0);
    header.set_gid(0);
    match &entry.kind {
        Kind::Link { target } => tar.append_link(&mut header, &entry.path, target)?,
        Kind::Directory | Kind::File { .. } => {
            tar.append_data(&mut header, &entry.path, io::empty())?
        }
    }
    Ok(std::mem::take(tar.get_mut()))
}

fn open(path: &Path) -> io::Result<File> {
    File::open(path).map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("can't read `{}`: {error}", path.display()),
        )
    })
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        os::unix::fs::{PermissionsExt, symlink},
        time::SystemTime,
    };

    use super::*;
    use crate::archive::Packing;

    #[test]
    fn a_directory_is_a_tar_that_does_not_depend_on_times() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let long = "x".repeat(200);
        let file = root.join(&long).join("run");
        fs::create_dir(root.join(&long)).unwrap();
        fs::write(&file, "text").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o750)).unwrap();
        symlink(format!("{long}/run"), root.join("link")).unwrap();
        let bytes = || {
            let listing = Listing::of(root.clone(), Packing::Input).unwrap();
            let mut bytes = Vec::new();
            assert_eq!(
                Content::of(&listing).read_to_end(&mut bytes).unwrap() as u64,
                listing.size
            );
            bytes
        };
        let first = bytes();
        File::open(&file)
            .unwrap()
            .set_modified(SystemTime::UNIX_EPOCH)
            .unwrap();
        assert!(first == bytes());
        let copy = tempfile::tempdir().unwrap();
        tar::Archive::new(first.as_slice())
            .unpack(copy.path())
            .unwrap();
        let link = copy.path().join("link");
        assert!(link.is_symlink());
        assert_eq!(
            (
                fs::read_to_string(&link).unwrap().as_str(),
                link.metadata().unwrap().permissions().mode() & 0o777
            ),
            ("text", 0o750)
        );
    }
}
