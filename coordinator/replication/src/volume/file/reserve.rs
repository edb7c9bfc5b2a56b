//! Space kept back on a disk, for what must be written when nothing else can.

use std::{
    fs::{self, File, OpenOptions},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use rustix::fs::{FallocateFlags, fallocate, statvfs};

/// A file in a data directory that only occupies space. The log releases it when the disk is full, and the code that
/// monitors the disk allocates it again when there is space; the two share this handle.
#[derive(Clone, Debug)]
pub struct Reserve(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    file: PathBuf,
    bytes: u64,
    /// Whether the reserve is allocated; locked while the file is made or removed.
    held: Mutex<bool>,
}

impl Reserve {
    /// The reserve of a directory, as an earlier process left it.
    pub(crate) fn of(directory: &Path, bytes: u64) -> Reserve {
        let file = directory.join("reserve");
        // A shorter file was still being allocated when the process died.
        let held = fs::metadata(&file).is_ok_and(|metadata| metadata.len() == bytes);
        Reserve(Arc::new(Inner {
            file,
            bytes,
            held: Mutex::new(held),
        }))
    }

    /// The reserve's size when allocated, in bytes.
    pub fn bytes(&self) -> u64 {
        self.0.bytes
    }

    /// Whether the reserve is allocated.
    pub fn is_held(&self) -> bool {
        *self.held()
    }

    /// Free bytes on the reserve's disk, not counting the reserve.
    pub fn free_bytes(&self) -> io::Result<u64> {
        let directory = self.0.file.parent().unwrap_or(Path::new("."));
        let disk = statvfs(directory)?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    /// Allocates the reserve unless it is held. The blocks are really allocated: a sparse file would reserve nothing.
    ///
    /// # Errors
    /// The disk is too full, or its file system can't preallocate space.
    pub fn make(&self) -> io::Result<()> {
        let mut held = self.held();
        if *held {
            return Ok(());
        }

        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&self.0.file)?;
        if let Err(error) = allocate(&file, self.0.bytes) {
            // A partial reserve is of no use, so its space is freed.
            fs::remove_file(&self.0.file)?;
            return Err(error);
        }

        *held = true;
        Ok(())
    }

    /// Frees the reserve's space; returns whether any was freed.
    pub(super) fn release(&self) -> bool {
        let mut held = self.held();
        if !*held {
            return false;
        }

        *held = false;
        fs::remove_file(&self.0.file).is_ok()
    }

    fn held(&self) -> MutexGuard<'_, bool> {
        self.0.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Gives a file exactly `bytes` bytes, all of them backed by blocks on the disk.
fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    fallocate(file, FallocateFlags::empty(), 0, bytes)?;
    file.set_len(bytes)
}

/// Whether the error means a full disk or an exceeded quota.
pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::os::unix::fs::MetadataExt;

    use super::*;

    const BYTES: u64 = 1 << 20;

    #[test]
    fn it_takes_its_space_and_gives_it_back_once() {
        let folder = tempfile::tempdir().unwrap();
        let reserve = Reserve::of(folder.path(), BYTES);
        assert!(!reserve.is_held());
        assert!(!reserve.release());
        reserve.make().unwrap();
        reserve.make().unwrap();
        let file = fs::metadata(folder.path().join("reserve")).unwrap();
        assert_eq!(file.len(), BYTES);
        assert!(file.blocks() * 512 >= BYTES, "{} blocks", file.blocks());
        assert!(reserve.is_held());
        assert!(Reserve::of(folder.path(), BYTES).is_held());
        assert!(reserve.clone().release());
        assert!(!reserve.is_held());
        assert!(!reserve.release());
        assert!(!folder.path().join("reserve").exists());
        reserve.make().unwrap();
        assert!(reserve.is_held());
    }

    #[test]
    fn one_of_another_size_is_made_anew() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("reserve");
        for size in [10, 2 * BYTES] {
            fs::write(&file, vec![1; size as usize]).unwrap();
            let reserve = Reserve::of(folder.path(), BYTES);
            assert!(!reserve.is_held());
            reserve.make().unwrap();
            assert_eq!(fs::metadata(&file).unwrap().len(), BYTES);
        }
    }
}
