//! The keeper's sockets, in a directory whose path may be longer than a socket's address allows.

use std::{
    fs::File,
    io,
    os::{
        fd::AsRawFd,
        unix::net::{UnixListener, UnixStream},
    },
    path::{Path, PathBuf},
};

use rustix::fs::Mode;

/// The socket for the agent's one connection.
pub(crate) const AGENT: &str = "keeper.sock";
/// The socket for [`crate::exec`].
pub(crate) const EXEC: &str = "exec.sock";

/// Connects an agent to the keeper of a directory.
pub fn connect(directory: &Path) -> io::Result<UnixStream> {
    connect_to(directory, AGENT)
}

pub(crate) fn connect_to(directory: &Path, name: &str) -> io::Result<UnixStream> {
    let (_open, path) = short(directory, name)?;
    UnixStream::connect(path)
}

/// Listens; only processes of the same user can connect. What a dead keeper left is replaced: the caller holds
/// the lock. Not while other threads make files: the mask for new ones is narrowed for a moment.
pub(crate) fn listen(directory: &Path, name: &str) -> io::Result<UnixListener> {
    remove(directory, name)?;
    let (_open, path) = short(directory, name)?;
    let mask = rustix::process::umask(Mode::from_raw_mode(0o177));
    let listener = UnixListener::bind(path);
    rustix::process::umask(mask);
    listener
}

/// Removes the socket; absent is fine.
pub(crate) fn remove(directory: &Path, name: &str) -> io::Result<()> {
    match std::fs::remove_file(directory.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// A path of at most 108 bytes to the socket, valid while the file is open.
fn short(directory: &Path, name: &str) -> io::Result<(File, PathBuf)> {
    let open = File::open(directory)?;
    let path = PathBuf::from(format!("/proc/self/fd/{}/{name}", open.as_raw_fd()));
    Ok((open, path))
}
