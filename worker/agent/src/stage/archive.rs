//! A folder of a running task as a tar archive, and back.
//!
//! The task may change the folder at any moment, and may be hostile. No link is followed: a link is archived as its text.
//! Pipes, sockets and devices are left out.
//!
//! *Invariant*: an archive that was read to its end holds the folder as it was at one moment, as far as sizes and times of
//! change can tell.

use std::{
    collections::{HashMap, VecDeque},
    ffi::OsStr,
    fs::{self, File, Permissions},
    hash::{DefaultHasher, Hash, Hasher},
    io::{self, BufReader, Read, Seek, SeekFrom},
    ops::Range,
    os::fd::AsRawFd,
    os::unix::{
        ffi::OsStrExt,
        fs::{MetadataExt, PermissionsExt},
    },
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use rustix::fs::{Dir, Mode, OFlags, openat, readlinkat, symlinkat};
use tar::{EntryType, Header};
use worker_core::outputs::parts;

use super::sparse;
use crate::files;

/// The most files, folders and links of one archive.
const MAX_ENTRIES: usize = 100_000;
/// The most bytes of all their paths and of the targets of links, which are kept in memory.
const MAX_NAME_BYTES: usize = 8 << 20;
/// The most bytes of one path; it has to fit into `PATH_MAX` below any worker's directory.
const MAX_PATH_BYTES: usize = 1_024;
/// Bytes of an archive: with S3's 10,000 parts, a part in memory has 27 MiB at most.
const MAX_BYTES: u64 = 256 << 30;
/// Smaller files are not searched for holes.
const SPARSE_BYTES: u64 = 64 << 10;
/// Extents of all such files of one archive; further holes are stored as zeros.
const MAX_EXTENTS: usize = 100_000;
/// The largest files are opened at once, so that the task may rename or delete them during a long upload.
const MAX_OPEN_FILES: usize = 16;
/// Tar's unit, in bytes.
pub(super) const BLOCK: u64 = 512;
/// A file system's clock is coarse: a file younger than this may change again without a new time.
const SETTLED: Duration = Duration::from_millis(100);

/// The reason why a folder can't be archived.
#[derive(Debug, thiserror::Error)]
pub(super) enum ArchiveError {
    #[error(
        "the directory changed while it was read; write files elsewhere and rename them into it"
    )]
    Changed,
    #[error("the directory is too large: {MAX_ENTRIES} files, {} GiB and {} MiB of names at most", MAX_BYTES >> 30, MAX_NAME_BYTES >> 20)]
    TooLarge,
    #[error(
        "a path in the directory is not UTF-8, or has more than {MAX_PATH_BYTES} bytes; rename it"
    )]
    Name,
    #[error("{0}")]
    Unreadable(io::Error),
}

impl From<io::Error> for ArchiveError {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::NotFound {
            Self::Changed
        } else {
            Self::Unreadable(error)
        }
    }
}

impl From<rustix::io::Errno> for ArchiveError {
    fn from(error: rustix::io::Errno) -> Self {
        io::Error::from(error).into()
    }
}

/// A folder at one moment, read part by part as an archive; no copy of it is made on the disk.
pub(super) struct Snapshot {
    root: PathBuf,
    /// The entries still to be read, last first.
    entries: Vec<(Entry, Option<File>)>,
    /// The data extents of sparse files, by path.
    extents: HashMap<String, Vec<Range<u64>>>,
    /// The file whose content comes next.
    reading: Option<FileReader>,
    /// The archive has no more bytes than this.
    pub most_bytes: u64,
    /// A hash, equal for two snapshots of a folder that hasn't changed; absent when it changed too recently to tell.
    pub fingerprint: Option<u64>,
}

struct FileReader {
    file: File,
    version: Version,
    /// The ranges that are still to be read.
    left: VecDeque<Range<u64>>,
}

#[derive(PartialEq, Eq, Hash)]
struct Entry {
    path: String,
    kind: Kind,
    version: Version,
    /// Seconds and nanoseconds of the inode's last change, which a task can't set.
    changed: (i64, i64),
}

#[derive(PartialEq, Eq, Hash)]
enum Kind {
    Folder,
    File,
    Link(PathBuf),
}

/// Metadata that changes when a file is written or replaced, and stays when it is renamed or deleted.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Version {
    inode: u64,
    size: u64,
    mode: u32,
    modified: (i64, i64),
}

impl Version {
    fn of(found: &fs::Metadata) -> Self {
        let size = if found.is_file() { found.len() } else { 0 };
        Self {
            inode: found.ino(),
            size,
            mode: found.mode() & 0o777,
            modified: (found.mtime(), found.mtime_nsec()),
        }
    }
}

impl Snapshot {
    /// Looks at a folder with the rights of this thread; `None` when it is missing or empty.
    pub fn take(root: &Path) -> Result<Option<Self>, ArchiveError> {
        if files::directory(root).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            return Ok(None);
        }
        let settled = SystemTime::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .saturating_sub(SETTLED);
        let entries = scan(root)?;
        let mut extents = HashMap::new();
        let mut budget = MAX_EXTENTS;
        for Entry { path, version, .. } in entries
            .iter()
            .filter(|entry| entry.version.size >= SPARSE_BYTES)
        {
            let data = sparse::extents(&files::open(&root.join(path))?, version.size, &mut budget)?;
            if sparse::length(&data) < version.size {
                extents.insert(path.clone(), data);
            }
        }
        // Each entry has a header, perhaps two more with long names, and padding behind each.
        let overhead =
            (entries.len() * 6 + (MAX_EXTENTS - budget) + 2) as u64 * BLOCK + MAX_NAME_BYTES as u64;
        let stored = |entry: &Entry| {
            extents
                .get(&entry.path)
                .map_or(entry.version.size, |data| sparse::length(data))
        };
        let most_bytes = entries
            .iter()
            .map(stored)
            .fold(overhead, u64::saturating_add);
        if most_bytes > MAX_BYTES {
            return Err(ArchiveError::TooLarge);
        }
        let open = |(rank, entry): (usize, &Entry)| {
            (rank < MAX_OPEN_FILES && entry.kind == Kind::File)
                .then(|| files::open(&root.join(&entry.path)))
                .transpose()
        };
        let held = entries
            .iter()
            .enumerate()
            .map(open)
            .collect::<io::Result<Vec<_>>>()?;
        if scan(root)? != entries {
            return Err(ArchiveError::Changed);
        }
        let mut hasher = DefaultHasher::new();
        entries.hash(&mut hasher);
        let settled = (settled.as_secs() as i64, i64::from(settled.subsec_nanos()));
        let fingerprint = entries
            .iter()
            .all(|entry| entry.changed < settled)
            .then(|| hasher.finish());
        let entries: Vec<_> = entries.into_iter().zip(held).collect();
        Ok((!entries.is_empty()).then(|| Self {
            root: root.to_owned(),
            entries,
            extents,
            reading: None,
            most_bytes,
            fingerprint,
        }))
    }

    /// Whether the last part was read.
    pub fn is_read(&self) -> bool {
        self.entries.is_empty() && self.reading.is_none()
    }

    /// The next `length` bytes of the archive, or a few headers more; fewer at its end.
    pub fn read_part(&mut self, length: u64) -> Result<Vec<u8>, ArchiveError> {
        let mut part = Vec::with_capacity((length + 16 * BLOCK) as usize);
        while (part.len() as u64) < length && !self.is_read() {
            if let Some(FileReader {
                file,
                version,
                left,
            }) = &mut self.reading
            {
                let range = left.pop_front().unwrap_or_default();
                let wanted = (range.end - range.start).min(length - part.len() as u64);
                file.seek(SeekFrom::Start(range.start))?;
                let count = file.by_ref().take(wanted).read_to_end(&mut part)?;
                if count as u64 != wanted || Version::of(&file.metadata()?) != *version {
                    return Err(ArchiveError::Changed);
                }
                if range.start + wanted < range.end {
                    left.push_front(range.start + wanted..range.end);
                } else if !range.is_empty() {
                    // Only a file's last range can end inside a block.
                    part.resize(
                        part.len() + (range.end.next_multiple_of(BLOCK) - range.end) as usize,
                        0,
                    );
                }
                if left.is_empty() {
                    self.reading = None;
                }
            } else if let Some((entry, held)) = self.entries.pop() {
                let extents = self.extents.remove(&entry.path);
                part.extend(entry.header(extents.as_deref())?);
                if entry.kind == Kind::File {
                    let file =
                        held.map_or_else(|| files::open(&self.root.join(&entry.path)), Ok)?;
                    let left = extents.map_or_else(
                        || std::iter::once(0..entry.version.size).collect(),
                        VecDeque::from,
                    );
                    self.reading = Some(FileReader {
                        file,
                        version: entry.version,
                        left,
                    });
                }
            }
        }
        if self.is_read() {
            part.extend([0; 2 * BLOCK as usize]);
        }
        Ok(part)
    }
}

impl Entry {
    /// The tar headers in front of the entry's content; `extents` are those of a file with holes.
    fn header(&self, extents: Option<&[Range<u64>]>) -> io::Result<Vec<u8>> {
        let mut header = Header::new_gnu();
        let mut builder = tar::Builder::new(Vec::new());
        header.set_size(self.version.size);
        header.set_mode(self.version.mode);
        header.set_mtime(self.version.modified.0.max(0).unsigned_abs());
        header.set_entry_type(match self.kind {
            Kind::Folder => EntryType::Directory,
            Kind::File => EntryType::Regular,
            Kind::Link(_) => EntryType::Symlink,
        });
        let map = extents
            .map(|extents| sparse::describe(&mut header, extents))
            .unwrap_or_default();
        match &self.kind {
            Kind::Link(target) => builder.append_link(&mut header, &self.path, target)?,
            Kind::Folder | Kind::File => builder.append_data(&mut header, &self.path, &map[..])?,
        }
        Ok(std::mem::take(builder.get_mut()))
    }
}

/// All entries below a folder, largest first. They are read from the end: small files change most often.
fn scan(root: &Path) -> Result<Vec<Entry>, ArchiveError> {
    let mut entries = Vec::new();
    let mut folders = vec![String::new()];
    let mut seen = 0;
    let mut name_bytes = 0;
    while let Some(prefix) = folders.pop() {
        let folder = files::directory(&root.join(&prefix))?;
        for listed in Dir::read_from(&folder)? {
            let listed = listed?;
            let name = listed
                .file_name()
                .to_str()
                .map_err(|_| ArchiveError::Name)?;
            if matches!(name, "." | "..") {
                continue;
            }
            let path = format!("{prefix}{name}");
            if path.len() > MAX_PATH_BYTES {
                return Err(ArchiveError::Name);
            }
            seen += 1;
            name_bytes += path.len();
            if seen > MAX_ENTRIES || name_bytes > MAX_NAME_BYTES {
                return Err(ArchiveError::TooLarge);
            }
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let handle = File::from(openat(&folder, name, flags, Mode::empty())?);
            let found = handle.metadata()?;
            let kind = if found.is_dir() {
                folders.push(format!("{path}/"));
                Kind::Folder
            } else if found.is_symlink() {
                let target = readlinkat(&handle, "", Vec::new())?;
                name_bytes += target.as_bytes().len();
                Kind::Link(OsStr::from_bytes(target.as_bytes()).into())
            } else if found.is_file() {
                Kind::File
            } else {
                continue;
            };
            let changed = (found.ctime(), found.ctime_nsec());
            entries.push(Entry {
                path,
                kind,
                version: Version::of(&found),
                changed,
            });
        }
    }
    entries.sort_by(|one, other| {
        (other.version.size, &other.path).cmp(&(one.version.size, &one.path))
    });
    Ok(entries)
}

/// Unpacks an archive into an empty folder. Whoever wrote the archive, nothing is made outside that folder, and nothing but
/// files, folders and links, without set-id bits.
pub(super) fn unpack(archive: impl Read, root: &Path) -> io::Result<()> {
    let foreign = || {
        io::Error::new(
            io::ErrorKind::InvalidData,
            "the archive has an entry that is not allowed in a checkpoint",
        )
    };
    let mut archive = tar::Archive::new(BufReader::with_capacity(256 << 10, archive));
    archive.set_overwrite(false);
    for (count, entry) in archive.entries()?.enumerate() {
        let mut entry = entry?;
        let path = String::from_utf8(entry.path_bytes().into_owned()).map_err(|_| foreign())?;
        let parts = parts(&path)
            .filter(|_| count < MAX_ENTRIES && path.len() <= MAX_PATH_BYTES)
            .ok_or_else(foreign)?;
        let (name, above) = parts.split_last().ok_or_else(foreign)?;
        match entry.header().entry_type() {
            EntryType::Directory => drop(files::folders(root, &parts)?),
            EntryType::Symlink => {
                symlinkat(
                    &*entry.link_name()?.ok_or_else(foreign)?,
                    files::folders(root, above)?,
                    *name,
                )?;
            }
            EntryType::Regular => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let mut file = File::from(openat(
                    files::folders(root, above)?,
                    *name,
                    flags,
                    Mode::RUSR,
                )?);
                if io::copy(&mut entry, &mut file)? != entry.size() {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                file.set_permissions(Permissions::from_mode(entry.header().mode()? & 0o777))?;
                let modified = SystemTime::UNIX_EPOCH
                    .checked_add(Duration::from_secs(entry.header().mtime()?));
                file.set_modified(modified.ok_or_else(foreign)?)?;
            }
            EntryType::GNUSparse => {
                // Only `unpack` skips the holes. It makes a new file or fails, and drops set-id bits.
                let folder = files::folders(root, above)?;
                entry.unpack(format!("/proc/self/fd/{}/{name}", folder.as_raw_fd()))?;
            }
            _ => return Err(foreign()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// The content of a file after archiving and unpacking, with `meanwhile` applied when half of it is read.
    fn carried(meanwhile: impl Fn(&Path)) -> Result<Vec<u8>, ArchiveError> {
        let from = tempfile::tempdir().unwrap();
        let to = tempfile::tempdir().unwrap();
        fs::write(from.path().join("a"), [1; 2_000]).unwrap();
        let mut snapshot = Snapshot::take(from.path())?.unwrap();
        let mut archive = snapshot.read_part(1_500)?;
        meanwhile(&from.path().join("a"));
        archive.extend(snapshot.read_part(10_000)?);
        unpack(&archive[..], to.path()).unwrap();
        Ok(fs::read(to.path().join("a")).unwrap())
    }

    #[test]
    fn a_file_may_be_replaced_while_it_is_read_but_not_written() {
        assert_eq!(
            carried(|path| files::replace(path, &[2; 2_000]).unwrap()).unwrap(),
            [1; 2_000]
        );
        for length in [10, 3_000] {
            assert!(matches!(
                carried(|path| fs::write(path, vec![2; length]).unwrap()),
                Err(ArchiveError::Changed)
            ));
        }
    }

    #[test]
    fn a_forged_archive_makes_nothing_outside_its_folder() {
        use EntryType::{Char, Fifo, GNUSparse, Link, Regular, Symlink};
        for entries in [
            &[(Regular, "../x", "")][..],
            &[(Symlink, "up", ".."), (Regular, "up/x", "")],
            &[(Symlink, "x", "../x"), (Regular, "x", "")],
            &[(Symlink, "x", "../x"), (GNUSparse, "x", "")],
            &[(Symlink, "up", ".."), (GNUSparse, "up/x", "")],
            &[(Link, "x", "/etc/passwd")],
            &[(Fifo, "x", "")],
            &[(Char, "x", "")],
        ] {
            let mut archive = tar::Builder::new(Vec::new());
            for (kind, path, target) in entries {
                let mut header = Header::new_gnu();
                header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
                header.set_link_name_literal(target).unwrap();
                header.set_entry_type(*kind);
                header.set_size(0);
                header.as_gnu_mut().unwrap().set_real_size(0);
                header.set_mode(0o644);
                header.set_cksum();
                archive.append(&header, io::empty()).unwrap();
            }
            let around = tempfile::tempdir().unwrap();
            fs::create_dir(around.path().join("in")).unwrap();
            assert!(
                unpack(
                    &archive.into_inner().unwrap()[..],
                    &around.path().join("in")
                )
                .is_err(),
                "{entries:?}"
            );
            assert_eq!(
                fs::read_dir(around.path()).unwrap().count(),
                1,
                "{entries:?}"
            );
        }
    }
}
