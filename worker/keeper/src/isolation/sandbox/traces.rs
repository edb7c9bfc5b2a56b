//! A task's leftovers in a sandbox besides processes: temporary files, and objects of System V and POSIX IPC.

use std::{
    fs::File,
    io,
    os::unix::fs::{FileExt, MetadataExt},
};

use rustix::fs::fstatvfs;

use super::mounts::QUEUES;

/// Each table stays bound to the IPC namespace in which it was opened.
const TABLES: [&str; 3] = [
    "/proc/sysvipc/shm",
    "/proc/sysvipc/sem",
    "/proc/sysvipc/msg",
];

/// Descriptors through which any thread can look at these places.
#[derive(Debug)]
pub(super) struct Traces {
    temporary: File,
    queues: File,
    tables: Vec<File>,
    when_new: [u64; 3],
}

impl Traces {
    /// Opens the descriptors; call it in the new sandbox. `temporary` is on the file system of its temporary folders.
    pub fn open(temporary: File) -> io::Result<Traces> {
        let tables = TABLES.iter().map(File::open).collect::<io::Result<_>>()?;
        let traces = Traces {
            temporary,
            queues: File::open(QUEUES)?,
            tables,
            when_new: [0; 3],
        };
        Ok(Traces {
            when_new: traces.measure()?,
            ..traces
        })
    }

    pub fn are_absent(&self) -> bool {
        self.measure().is_ok_and(|now| now == self.when_new)
    }

    /// The device of the temporary files, and their size in KiB.
    pub fn temporary_files(&self) -> io::Result<(u64, u64)> {
        let space = fstatvfs(&self.temporary)?;
        let used_bytes = space.f_blocks.saturating_sub(space.f_bfree) * space.f_frsize;
        Ok((self.temporary.metadata()?.dev(), used_bytes >> 10))
    }

    /// Free inodes, the size of the folder of queues and the length of the tables: each changes with the first object.
    fn measure(&self) -> io::Result<[u64; 3]> {
        let listed: io::Result<usize> = self
            .tables
            .iter()
            .map(|table| table.read_at(&mut [0; 512], 0))
            .sum();
        Ok([
            fstatvfs(&self.temporary)?.f_ffree,
            self.queues.metadata()?.len(),
            listed? as u64,
        ])
    }
}
