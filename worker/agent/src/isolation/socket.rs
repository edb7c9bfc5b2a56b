//! The socket on which tasks are served, in a directory whose path may be longer than a socket's address allows.

use std::{
    fs::{self, File, Permissions},
    io,
    os::{
        fd::AsRawFd,
        unix::{fs::PermissionsExt, net::UnixListener},
    },
    path::{Path, PathBuf},
};

use crate::{config::Config, unix_users::range::TaskUsers};

const NAME: &str = "grid.sock";
/// The socket's folder in the state directory when tasks run as other users, who must be able to open it.
pub const FOLDER: &str = "grid";

/// The socket's path. `is_open`: tasks run as other users.
pub fn path(state_dir: &Path, is_open: bool) -> PathBuf {
    if is_open {
        state_dir.join(FOLDER).join(NAME)
    } else {
        state_dir.join(NAME)
    }
}

/// Listens, replacing a previous agent's socket so that its tasks find this agent at the same path. Callers
/// authenticate with their secret.
pub fn listen(state_dir: &Path, is_open: bool) -> io::Result<UnixListener> {
    let path = path(state_dir, is_open);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let directory = File::open(path.parent().unwrap_or(state_dir))?;
    let listener = UnixListener::bind(format!("/proc/self/fd/{}/{NAME}", directory.as_raw_fd()))?;
    fs::set_permissions(
        &path,
        Permissions::from_mode(if is_open { 0o666 } else { 0o600 }),
    )?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// The endpoint at which this worker's tasks reach the grid.
pub fn endpoint(config: &Config) -> String {
    format!(
        "unix:{}",
        path(&config.state_dir, config.task_users != TaskUsers::Worker).display()
    )
}
