//! The Terraform modules and the machines' scripts that are built into this program.

use std::{
    fs,
    io::{self, Cursor, Write},
    path::Path,
};

use cli_base::{failure::Failure, local::files};
use include_dir::{Dir, DirEntry, include_dir};
use sha2::{Digest, Sha256};
use zip::{CompressionMethod, DateTime, ZipWriter, write::SimpleFileOptions};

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
    let mut found = Vec::new();
    let mut pending = vec![&EMBEDDED];
    while let Some(next) = pending.pop() {
        for entry in next.entries() {
            match entry {
                DirEntry::Dir(inner) => pending.push(inner),
                DirEntry::File(file) => found.push(File {
                    path: file.path(),
                    content: file.contents(),
                }),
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
        files::replace(&root.join("function.zip"), &function_zip()?, 0o600)?;
        below("terraform").iter().try_for_each(|file| {
            let path = root.join(file.path.strip_prefix("terraform").unwrap_or(file.path));
            files::replace(
                &path,
                file.content,
                if file.is_script() { 0o700 } else { 0o600 },
            )
        })
    };
    write().map_err(|error| Failure::file("write to", root, &error))
}

/// The Lambda function's code. Terraform could pack it only with a second provider.
fn function_zip() -> io::Result<Vec<u8>> {
    let handler = EMBEDDED
        .get_file("terraform/modules/step-functions/handler.py")
        .expect("the modules are embedded");
    let options = SimpleFileOptions::default()
        .compression_method(CompressionMethod::Stored)
        .last_modified_time(DateTime::default())
        .unix_permissions(0o644);
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    archive.start_file("handler.py", options)?;
    archive.write_all(handler.contents())?;
    Ok(archive.finish()?.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_and_units_are_embedded_without_tests() {
        let paths: Vec<String> = below("")
            .iter()
            .map(|file| file.path.display().to_string())
            .collect();
        let unit = "packer/files/etc/systemd/system/millgrid-worker.service";
        for expected in ["terraform/main.tf", "terraform/modules/grid/main.tf", unit] {
            assert!(paths.iter().any(|path| path == expected), "{expected}");
        }
        assert_eq!(
            paths
                .iter()
                .find(|path| path.contains("/tests/") || path.contains("/examples/")),
            None
        );
    }
}
