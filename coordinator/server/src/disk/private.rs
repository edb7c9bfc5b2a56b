//! The data directory is its owner's alone: jobs, their environments and scripts are in it.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
};

use rustix::{
    fs::Mode,
    process::{geteuid, umask},
};

const DIRECTORY: u32 = 0o700;
const FILE: u32 = 0o600;

/// Creates the directory if needed, removes group and other permissions from it and its contents, and sets the umask to
/// match. Entries of other users (`lost+found`) are left alone.
///
/// # Errors
///
/// The directory itself belongs to another user, or the disk can't be read.
pub fn keep_private(data_dir: &Path) -> io::Result<()> {
    umask(Mode::RWXG | Mode::RWXO);
    fs::create_dir_all(data_dir)?;
    tighten(data_dir, DIRECTORY)?;
    let mut folders = vec![data_dir.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let found = entry.metadata()?;
            let kind = found.file_type();
            if found.uid() != geteuid().as_raw() {
                continue;
            }
            if kind.is_dir() {
                tighten(&entry.path(), DIRECTORY)?;
                folders.push(entry.path());
            } else if kind.is_file() {
                tighten(&entry.path(), FILE)?;
            }
        }
    }
    Ok(())
}

fn tighten(path: &Path, mode: u32) -> io::Result<()> {
    let found = fs::symlink_metadata(path)?.permissions().mode() & 0o7777;
    if found & !mode == 0 {
        Ok(())
    } else {
        fs::set_permissions(path, Permissions::from_mode(found & mode))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn what_others_could_read_is_taken_from_them() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("data");
        fs::create_dir_all(data.join("history")).unwrap();
        for (name, mode) in [
            ("log", 0o644),
            ("history/segment", 0o664),
            ("sealed", 0o400),
        ] {
            fs::write(data.join(name), "").unwrap();
            fs::set_permissions(data.join(name), Permissions::from_mode(mode)).unwrap();
        }
        keep_private(&data).unwrap();
        fs::write(data.join("new"), "").unwrap();
        let mode =
            |name: &str| fs::metadata(data.join(name)).unwrap().permissions().mode() & 0o7777;
        for (name, expected) in [
            ("", 0o700),
            ("history", 0o700),
            ("log", 0o600),
            ("history/segment", 0o600),
            ("sealed", 0o400),
            ("new", 0o600),
        ] {
            assert_eq!(mode(name), expected, "{name}");
        }
    }
}
