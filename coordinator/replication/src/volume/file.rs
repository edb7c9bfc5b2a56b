//! A directory on a disk.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use rustix::fs::{FlockOperation, flock};

use super::{Volume, failed, sync_failed};
use crate::ReplicaError;

mod reserve;

pub use self::reserve::Reserve;

/// A directory on a disk, locked against other processes while it is open.
#[derive(Debug)]
pub struct FileVolume {
    path: PathBuf,
    directory: File,
    open: BTreeMap<String, File>,
    low_space_policy: LowSpacePolicy,
}

/// A volume's policy for a disk that is almost full.
#[derive(Debug)]
enum LowSpacePolicy {
    /// The volume uses the disk to its last byte.
    Disk,
    /// The volume releases this reserve when the disk is full.
    Reserve(Reserve),
    /// The volume leaves the size of this reserve free for the log.
    Spare(Reserve),
}

impl FileVolume {
    /// Opens a directory, and makes it if need be; its parent has to exist.
    ///
    /// # Errors
    /// [`ReplicaError::InUse`] while another process, or another volume of this one, has it open.
    pub fn open(path: &Path) -> Result<FileVolume, ReplicaError> {
        match fs::create_dir(path) {
            Ok(()) => sync_parent(path)?,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(failed("create", path.to_owned())(error)),
        }

        let directory = File::open(path).map_err(failed("open", path.to_owned()))?;
        lock(&directory, path)?;

        Ok(FileVolume {
            path: path.to_owned(),
            directory,
            open: BTreeMap::new(),
            low_space_policy: LowSpacePolicy::Disk,
        })
    }

    /// Makes the volume release a reserve rather than fail on a full disk.
    pub fn with_reserve(self, reserve: Option<Reserve>) -> FileVolume {
        FileVolume {
            low_space_policy: reserve.map_or(LowSpacePolicy::Disk, LowSpacePolicy::Reserve),
            ..self
        }
    }

    /// Makes appends fail as on a full disk if they would leave less than the reserve's size free, so that files that
    /// can wait never take the space that the log needs.
    pub fn sparing(self, reserve: Option<Reserve>) -> FileVolume {
        FileVolume {
            low_space_policy: reserve.map_or(LowSpacePolicy::Disk, LowSpacePolicy::Spare),
            ..self
        }
    }

    /// Releases the reserve if the error means a full disk; returns whether the operation may be retried.
    fn release_reserve_if_full(&self, error: &io::Error) -> bool {
        let LowSpacePolicy::Reserve(reserve) = &self.low_space_policy else {
            return false;
        };
        reserve::is_full(error) && reserve.release()
    }

    /// Fails as a full disk does if `bytes` more would take space that this volume must leave free for the log.
    fn check_spare_space(&self, bytes: u64) -> io::Result<()> {
        let LowSpacePolicy::Spare(reserve) = &self.low_space_policy else {
            return Ok(());
        };

        let needed_bytes = reserve.bytes().saturating_add(bytes);
        if reserve.free_bytes()? < needed_bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// The file's handle for appending; kept open, because a log syncs the same file thousands of times a second.
    fn handle(&mut self, name: &str) -> io::Result<&File> {
        if !self.open.contains_key(name) {
            let file = OpenOptions::new().append(true).open(self.path.join(name))?;
            self.open.insert(name.to_owned(), file);
        }
        self.open
            .get(name)
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Volume for FileVolume {
    fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            if entry.file_type()?.is_file()
                && let Ok(name) = entry.file_name().into_string()
            {
                names.push(name);
            }
        }

        names.sort();
        Ok(names)
    }

    fn create(&mut self, name: &str) -> io::Result<()> {
        let mut options = OpenOptions::new();
        options.append(true).create_new(true);
        let file = match options.open(self.path.join(name)) {
            Err(error) if self.release_reserve_if_full(&error) => {
                options.open(self.path.join(name))?
            }
            opened => opened?,
        };

        self.open.insert(name.to_owned(), file);
        Ok(())
    }

    fn append(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.check_spare_space(bytes.len() as u64)?;

        let mut rest = bytes;
        while !rest.is_empty() {
            let mut file = self.handle(name)?;
            match file.write(rest) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => rest = &rest[written..],
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // Part of the bytes may be written already, so only the rest is retried.
                Err(error) if self.release_reserve_if_full(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        match self.open.get(name) {
            Some(file) => file.sync_data(),
            // This handle isn't cached: an open handle would keep a removed file's space allocated.
            None => OpenOptions::new()
                .append(true)
                .open(self.path.join(name))?
                .sync_data(),
        }
    }

    fn sync_directory(&mut self) -> io::Result<()> {
        self.directory.sync_all()
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path.join(from), self.path.join(to))?;

        self.open.remove(to);
        if let Some(file) = self.open.remove(from) {
            self.open.insert(to.to_owned(), file);
        }
        Ok(())
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.open.remove(name);
        fs::remove_file(self.path.join(name))
    }

    fn length(&self, name: &str) -> io::Result<u64> {
        Ok(fs::metadata(self.path.join(name))?.len())
    }

    fn read(&self, name: &str, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let file = File::open(self.path.join(name))?;
        let available = file.metadata()?.len().saturating_sub(offset);
        let available = usize::try_from(available).unwrap_or(usize::MAX);

        let mut bytes = vec![0; length.min(available)];
        file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }

    // On other systems this crate is compiled only into the command line, whose simulation of pools has no files.
    #[cfg(not(target_os = "linux"))]
    fn forget_cached(&mut self, _name: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    #[cfg(target_os = "linux")]
    fn forget_cached(&mut self, name: &str) -> io::Result<()> {
        let file = File::open(self.path.join(name))?;
        match rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed) {
            // File systems in memory know no advice, and have nothing behind the cache to read.
            Ok(()) | Err(rustix::io::Errno::NOTSUP | rustix::io::Errno::NOSYS) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        if name.is_empty() {
            self.path.clone()
        } else {
            self.path.join(name)
        }
    }
}

/// Makes the name of a new directory durable.
fn sync_parent(path: &Path) -> Result<(), ReplicaError> {
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };

    let directory = File::open(parent).map_err(failed("open", parent.to_owned()))?;
    directory.sync_all().map_err(sync_failed(parent.to_owned()))
}

/// Locks a directory until its handle is closed, without waiting for another holder.
fn lock(directory: &File, path: &Path) -> Result<(), ReplicaError> {
    match flock(directory, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(()),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(ReplicaError::InUse {
            path: path.to_owned(),
        }),
        Err(error) => Err(failed("lock", path.to_owned())(error.into())),
    }
}
