//! Failures that keep a keeper from running.

use std::{io, path::PathBuf};

/// The reason why the keeper could not start, or had to end.
#[derive(Debug, thiserror::Error)]
pub enum KeeperError {
    /// Another keeper, or a task of one that died a moment ago, still holds the directory.
    #[error("another keeper holds `{}`; stop it first (its process id is in keeper.pid)", directory.display())]
    AlreadyRunning {
        /// The directory given to [`crate::run`].
        directory: PathBuf,
    },
    /// A file of the keeper's directory could not be made or used.
    #[error("cannot use `{}`: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The system refused something that is not about a file.
    #[error("cannot {what}: {source}")]
    System {
        /// The failed operation, e.g. `start a thread`.
        what: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
}

impl KeeperError {
    /// For `map_err`: names what was tried.
    pub(crate) fn system<E: Into<io::Error>>(what: &'static str) -> impl FnOnce(E) -> KeeperError {
        move |source| KeeperError::System {
            what,
            source: source.into(),
        }
    }
}
