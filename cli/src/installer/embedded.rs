//! The Terraform modules and the machines' scripts that are built into this program.

use std::{fs, path::Path};

use include_dir::{Dir, DirEntry, include_dir};
use sha2::{Digest, Sha256};

use crate::{failure::Failure, local::files};

static EMBEDDED: Dir<'static> = include_dir!("$OUT_DIR/embedded");

/// An embedded file.
pub struct File {
    /// Its path in the repository.
    pub path: &'static Path,
    /// Its bytes.
    pub content: &'static [u8],
}

impl File {
    /// Whether it should be executable.
    pub fn is_script(&self) -> bool {
        self.content.starts_with(b"#!")
    }
}

/// The files below a directory of the repository, ordered by path.
pub fn below(directory: &str) -> Vec<File> {
    let (mut found, mut pending) = (Vec::new(), vec![&EMBEDDED]);
    while let Some(next) = pending.pop() {
        for entry in next.entries() {
            match entry {
                DirEntry::Dir(inner) => pending.push(inner),
                DirEntry::File(file) => found.push(File { path: file.path(), content: file.contents() }),
            }
        }
    }
    found.retain(|file| file.path.starts_with(directory));
    found.sort_by_key(|file| file.path);
    found
}

/// A digest of all embedded files.
pub fn digest() -> String {
    let mut hash = Sha256::new();
    for file in below("") {
        hash.update(format!("{} {}\n", file.path.display(), file.content.len()));
        hash.update(file.content);
    }
    hex::encode(hash.finalize())
}

/// Writes the root module into a directory, in place of any other release's. Variables and state stay.
pub fn write_modules(root: &Path) -> Result<(), Failure> {
    let write = || {
        files::if_there(fs::remove_dir_all(root.join("modules")))?;
        for entry in fs::read_dir(root).into_iter().flatten() {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "tf") {
                fs::remove_file(path)?;
            }
        }
        below("terraform").iter().try_for_each(|file| {
            let path = root.join(file.path.strip_prefix("terraform").unwrap_or(file.path));
            files::replace(&path, file.content, if file.is_script() { 0o700 } else { 0o600 })
        })
    };
    write().map_err(|error| Failure::file("write to", root, &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_and_units_are_embedded_without_tests() {
        let paths: Vec<String> = below("").iter().map(|file| file.path.display().to_string()).collect();
        let unit = "packer/files/etc/systemd/system/millgrid-worker.service";
        for expected in ["terraform/main.tf", "terraform/modules/grid/main.tf", unit] {
            assert!(paths.iter().any(|path| path == expected), "{expected}");
        }
        assert_eq!(paths.iter().find(|path| path.contains("/tests/") || path.contains("/examples/")), None);
    }
}
