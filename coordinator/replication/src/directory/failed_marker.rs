//! The marker file of a disk that may have lost acknowledged writes. The marker keeps the member from restarting.

use std::{
    fs::{File, OpenOptions},
    io::{self, Write},
    path::Path,
};

const MARK: &str = "sync-failed";

const TEXT: &str = "This disk may hold less than this member promised to the others: an fsync on it failed, or it is an \
                    old copy. So this member must never be started from this directory again, even if all in it can be \
                    read. Keep the other members' disks.\n";

const REMOVED: &str = "removed";

const REMOVED_TEXT: &str =
    "This member was removed from its cluster, or replaced. To rejoin, empty this directory.\n";

/// Writes the marker, as durably as the disk still allows. Even if this sync fails too, the marker stays visible until
/// the machine reboots.
pub(super) fn condemn(directory: &Path) -> io::Result<()> {
    write(directory, MARK, TEXT)
}

/// Writes the marker of a removed member. The other marker follows, since older releases know only that one.
pub(super) fn mark_removed(directory: &Path) -> io::Result<()> {
    // The second marker is tried even if the first one fails.
    let removed = write(directory, REMOVED, REMOVED_TEXT);
    let condemned = write(directory, MARK, REMOVED_TEXT);
    removed.and(condemned)
}

/// Whether the mark is there.
pub(super) fn is_condemned(directory: &Path) -> bool {
    // A failed lookup counts as condemned: the directory is trusted only if the marker is certainly absent.
    !matches!(directory.join(MARK).try_exists(), Ok(false))
}

/// Whether the member was removed from its cluster.
pub(super) fn is_removed(directory: &Path) -> bool {
    directory.join(REMOVED).exists()
}

/// Writes a marker, unless it is there already.
fn write(directory: &Path, name: &str, text: &str) -> io::Result<()> {
    let path = directory.join(name);
    let mut file = match OpenOptions::new().write(true).create_new(true).open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
        Err(error) => return Err(error),
    };
    file.write_all(text.as_bytes())?;

    // The directory is synced even if the file's sync fails, because the name alone marks the disk.
    let file_synced = file.sync_all();
    let directory_synced = File::open(directory)?.sync_all();
    file_synced.and(directory_synced)
}
