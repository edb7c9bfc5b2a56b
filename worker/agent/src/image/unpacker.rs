//! The process `millgrid-worker unpack`, which decompresses and parses one layer as the task's user.
//!
//! *Invariant*: the process is sealed before it reads a byte. An archive that takes it over decides what its own layer holds,
//! and reaches nothing else.

use std::{
    fs::File,
    io::{self, BufReader, BufWriter},
    os::{
        fd::{AsFd, OwnedFd},
        unix::{net::UnixStream, process::CommandExt},
    },
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use super::{ImageError, archive, layer, store::Draft};
use crate::files;

/// An unpacker is killed when it has sent nothing for this long, because other pulls wait for it.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(120);

/// Has an archive of `size` bytes unpacked by a process of this user; 0 is the worker's own.
pub fn unpack(archive: &Path, size: u64, user: u32, draft: &mut Draft) -> Result<(), ImageError> {
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_read_timeout(Some(SILENCE_TIMEOUT))?;
    // The link leads to this very program even after an upgrade has replaced its file.
    let mut child = Command::new("/proc/self/exe")
        .arg0("millgrid-worker")
        .args(["unpack", &user.to_string(), &size.to_string()])
        .env_clear()
        .stdin(files::open(archive)?)
        .stdout(OwnedFd::from(theirs))
        .stderr(Stdio::null())
        .spawn()?;
    let stored = layer::store(BufReader::new(ours), draft);
    let _ = child.kill();
    let ended = child.wait()?;
    stored
        .inspect_err(|failure| tracing::info!(unpacker = %ended, "can't unpack a layer: {failure}"))
}

/// The unpacker itself: the archive is its standard input, and frames are its standard output.
pub fn serve(user: u32, size: u64) -> io::Result<()> {
    // The standard library's own handle would flush at each line feed.
    let frames = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    worker_keeper::seal(user)?;
    archive::parse(io::stdin().lock(), size, &mut BufWriter::new(frames))
}
