//! Nodes of multi-node jobs (`docs/guide/multi-node.md`): what a task needs to find the other nodes and to start processes on
//! them.
//!
//! ```text
//! tasks/ATTEMPT
//!   entered              exists while another node runs a command here
//!   node/                the worker's; the task can only read it
//!     hosts, hosts.mpich the host files
//!     idle               a pipe that nothing writes to
//!     bin, lib           see `programs`
//! ```

mod environment;
mod network;
pub mod overrides;
mod programs;

use std::{
    fs::{self, File, Metadata, Permissions},
    io::{self, Write},
    os::unix::{
        ffi::OsStrExt,
        fs::{MetadataExt, PermissionsExt},
    },
    path::{Path, PathBuf},
};

use bytes::Bytes;
use proto::v1::{self, JobSpec, StartNode};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use walkdir::WalkDir;
use worker_keeper::{TaskIds, protocol::TaskIsolation};

use crate::{
    files,
    isolation::task_user::Rights,
    launch::Launch,
    layout::{STDERR, WORK},
};
pub use network::Place;
pub use programs::Programs;

const FOLDER: &str = "node";
const HOSTS: &str = "hosts";
const MPICH_HOSTS: &str = "hosts.mpich";
const IDLE: &str = "idle";
const ENTERED: &str = "entered";
/// The most entries of a checkpoint directory that are examined for [`warn_of_checkpoint`].
const MAX_EXAMINED_ENTRIES: usize = 1_000;

/// A node that is about to start.
pub struct Node<'a> {
    /// The job's spec.
    pub spec: &'a JobSpec,
    /// The node's rank.
    pub rank: u32,
    /// The addresses of all nodes, and node 0's port.
    pub start: &'a StartNode,
    /// The node's own place in the network.
    pub place: &'a Place,
    /// The attempt's directory.
    pub directory: &'a Path,
}

impl Node<'_> {
    /// Whether the node only runs what other nodes start on it, and ends when node 0 has ended.
    pub fn is_idle(&self) -> bool {
        self.rank > 0 && self.spec.launch() == v1::Launch::First
    }

    /// Writes the node's files, and adds them and its variables to the launch. `isolation` must be given only if the task will
    /// see its directory at the [fixed path](crate::launch::fixed_path).
    pub fn set_up(
        &self,
        programs: &Programs,
        launch: &mut Launch,
        isolation: Option<&mut TaskIsolation>,
    ) -> io::Result<()> {
        let folder = make_folder(self.directory, FOLDER)?;
        let procs = proto::gang::procs_of(self.spec);
        for (name, separator) in [(HOSTS, " slots="), (MPICH_HOSTS, ":")] {
            let text = environment::host_file(&self.start.addresses, procs, separator);
            files::write(&folder.join(name), text.as_bytes(), 0o644)?;
        }
        let is_alias = isolation
            .as_ref()
            .is_some_and(|isolation| isolation.alias.is_some());
        let bin = programs.install(
            &folder,
            isolation.and_then(|isolation| isolation.sandbox.as_mut()),
        )?;
        launch.add(environment::variables(
            self, launch, &folder, &bin, is_alias,
        ));
        if self.is_idle() {
            // Opening the pipe blocks for ever, which keeps the sandbox open and needs nothing of an image but its shell.
            let idle = folder.join(IDLE);
            mknodat(CWD, &idle, FileType::Fifo, Mode::empty(), 0)?;
            fs::set_permissions(&idle, Permissions::from_mode(0o444))?;
            let words: [&[u8]; 4] = [
                b"/bin/sh",
                b"-c",
                b"read -r line < \"$0\"",
                idle.as_os_str().as_bytes(),
            ];
            launch.argv = words.map(Bytes::copy_from_slice).into();
        }
        Ok(())
    }
}

/// The moment at which a node was set up, by the clock of its file system.
#[derive(Debug, Clone, Copy)]
pub struct StartTime((i64, i64));

impl StartTime {
    /// Reads the time from the attempt's directory.
    pub fn of(directory: &Path) -> Option<Self> {
        let hosts = fs::symlink_metadata(directory.join(FOLDER).join(HOSTS)).ok()?;
        Some(Self((hosts.mtime(), hosts.mtime_nsec())))
    }

    /// Whether a file was staged, and the task has not changed it.
    pub fn finds_staged(self, file: &Metadata) -> bool {
        files::changed_at(file) < self.0
    }
}

/// Adds a warning to the log of an ended node other than node 0, if it has written to its checkpoint directory.
pub fn warn_of_checkpoint(directory: &Path, path: &str, user: &TaskIds) -> io::Result<()> {
    let Some(start) = StartTime::of(directory) else {
        return Ok(());
    };
    let has_written = {
        let _rights = Rights::of_task(user)?;
        let entries = WalkDir::new(directory.join(WORK).join(path))
            .follow_root_links(false)
            .into_iter();
        let mut found = entries
            .take(MAX_EXAMINED_ENTRIES)
            .flatten()
            .flat_map(|entry| entry.metadata());
        found.any(|file| file.is_file() && !start.finds_staged(&file))
    };
    if !has_written {
        return Ok(());
    }
    writeln!(
        files::append(&directory.join(STDERR))?,
        "millgrid: warning: this node wrote to its checkpoint directory, but only that of node 0 is saved; keep sharded \
         checkpoints on S3 or a shared file system"
    )
}

/// Records, for the next agent, whether commands of other nodes run in an attempt's directory.
pub fn set_entered(directory: &Path, is_entered: bool) {
    let path = directory.join(ENTERED);
    // Without the file a restart still fails the job's attempt, but at the cost of a retry.
    let _ = if is_entered {
        files::write(&path, b"", 0o600)
    } else {
        fs::remove_file(&path)
    };
}

/// See [`set_entered`].
pub fn is_entered(directory: &Path) -> bool {
    files::length(&directory.join(ENTERED)).is_some()
}

/// Makes a directory that the task may read.
fn make_folder(parent: &Path, name: &str) -> io::Result<PathBuf> {
    File::from(files::folders(parent, &[name])?).set_permissions(Permissions::from_mode(0o755))?;
    Ok(parent.join(name))
}
