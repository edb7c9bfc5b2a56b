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

/// Writes the marker, as durably as the disk still allows. Even if this sync fails too, the marker stays visible until
/// the machine reboots.
pub(super) fn condemn(directory: &Path) -> io::Result<()> {
    let mut file = match OpenOptions::new().write(true).create_new(true).open(directory.join(MARK)) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
        made => made?,
    };
    file.write_all(TEXT.as_bytes())?;
    let written = file.sync_all();
    let named = File::open(directory)?.sync_all();
    written.and(named)
}

/// Whether the mark is there.
pub(super) fn is_condemned(directory: &Path) -> bool {
    // A failed lookup counts as condemned: the directory is trusted only if the marker is certainly absent.
    !matches!(directory.join(MARK).try_exists(), Ok(false))
}
