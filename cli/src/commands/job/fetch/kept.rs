//! Moves the user's files out of a fetch's way, to `.millgrid-kept/N/PATH`.
//!
//! Each fetch takes a new number, and no output is written there, so a kept file is never replaced or moved again.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use cli_base::{
    local::destination::{self, FETCH_KEPT},
    view::warning,
};

use super::staging::numbered_directory;

/// The most files that the warning names.
const NAMED: usize = 5;

/// The files, links and directories that one fetch has moved.
#[derive(Default)]
pub(super) struct Kept {
    /// The numbered directory, once it is needed.
    directory: Option<PathBuf>,
    /// The new paths.
    paths: Vec<PathBuf>,
}

impl Kept {
    /// Moves the entry with the path `name` below the fetched directory `root`.
    pub fn add(&mut self, root: &Path, name: &str) -> io::Result<()> {
        let from = root.join(name);
        let mut to = self.free_path(root, name)?;

        match fs::rename(&from, &to) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                let beside = numbered_directory(&from.with_file_name(FETCH_KEPT))?;
                to = beside.join(from.file_name().unwrap_or_default());
                fs::rename(&from, &to)?;
            }
            moved => moved?,
        }
        self.paths.push(to);
        Ok(())
    }

    /// The warning that says where the files are, if there are any.
    pub fn warning(&self) -> Option<String> {
        let directory = self.directory.as_ref().filter(|_| !self.paths.is_empty())?;
        let shown = self.paths.iter().take(NAMED);
        let names = Vec::from_iter(shown.map(|path| format!("`{}`", path.display()))).join(", ");

        let more = match self.paths.len().saturating_sub(NAMED) {
            0 => String::new(),
            count => format!(" and {count} more in `{}`", directory.display()),
        };
        Some(warning::KEPT_FILES.tag(format!(
            "warning: your own or changed files were in the way, and are kept as {names}{more}"
        )))
    }

    /// A path for `name` that doesn't exist, in a directory that does.
    fn free_path(&mut self, root: &Path, name: &str) -> io::Result<PathBuf> {
        let known = self.directory.as_deref();
        if let Some(path) = known.and_then(|directory| make_room(directory, name).ok()) {
            return Ok(path);
        }

        let directory = numbered_directory(&root.join(FETCH_KEPT))?;
        make_room(self.directory.insert(directory), name)
    }
}

fn make_room(directory: &Path, name: &str) -> io::Result<PathBuf> {
    let path = destination::below(directory, name).ok();
    let path = path
        .filter(|path| fs::symlink_metadata(path).is_err())
        .ok_or(io::ErrorKind::AlreadyExists)?;

    fs::create_dir_all(path.parent().unwrap_or(directory))?;
    Ok(path)
}
