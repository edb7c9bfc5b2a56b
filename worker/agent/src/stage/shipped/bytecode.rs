//! The Python bytecode of a project: one object of the cache, from which each task gets its own `__pycache__` files.
//!
//! `environment/compile_project.py` describes the format.
//!
//! *Invariant*: only new `.pyc` files in `__pycache__` directories are written, and no link is followed.

use std::{
    fs::{File, Metadata},
    io::{self, BufReader, ErrorKind, Read, Write},
    path::{Path, PathBuf},
    sync::{Arc, Weak},
};

use blake3::Hash;
use rustix::fs::{AtFlags, Mode, OFlags, openat, unlinkat};
use tokio::task::spawn_blocking;
use worker_core::outputs::parts;

use crate::{
    files,
    isolation::task_user::Rights,
    stage::{
        Stage,
        input::cache::{Claim, check_space},
    },
};

const DIRECTORY: &str = "__pycache__";
/// The most bytes of one path or one file.
const MAX_FIELD_BYTES: u32 = 16 << 20;
const BUFFER_BYTES: usize = 256 << 10;

/// The open bytecode of a project. It stays readable if it is evicted.
pub struct Bytecode(File);

impl Stage {
    /// The bytecode that was kept under a key.
    pub async fn cached_bytecode(&self, key: Hash) -> Option<Bytecode> {
        let claim = self.claim_bytecode(key).await;
        files::open(&claim.file()?).ok().map(Bytecode)
    }

    /// Copies the compiler's output into the cache.
    pub async fn keep_bytecode(&self, key: Hash, mut output: File) -> io::Result<()> {
        let size = output.metadata()?.len();
        let mut claim = self.claim_bytecode(key).await;
        let mut file = claim.create(size)?;

        let copying = spawn_blocking(move || io::copy(&mut output, &mut file).map(|_| file));
        let file = copying.await??;
        claim.keep(&file, size).map(drop)
    }

    async fn claim_bytecode(&self, key: Hash) -> Claim<'_> {
        // No bucket has a space in its name, so no input can have this key.
        let key = key.to_string();
        self.inner.cache.claim("python bytecode", &key, "").await
    }
}

impl Bytecode {
    /// Writes the files below `work` as the task's user, as far as that works, and returns their metadata.
    pub async fn place(self, work: PathBuf, user: u32) -> Vec<Metadata> {
        // The thread stops when this future is dropped: the directory may then go to another task.
        let waiting = Arc::new(());
        let wanted = Arc::downgrade(&waiting);

        let placing = spawn_blocking(move || -> io::Result<Vec<Metadata>> {
            check_space(&self.0, self.0.metadata()?.len())?;
            let _rights = Rights::of(user)?;
            let content = BufReader::with_capacity(BUFFER_BYTES, self.0);
            Ok(write_all(content, &work, &wanted))
        });
        match placing.await {
            Ok(Ok(placed)) => placed,
            Ok(Err(_)) | Err(_) => Vec::new(),
        }
    }
}

fn write_all(mut content: impl Read, work: &Path, wanted: &Weak<()>) -> Vec<Metadata> {
    let mut placed = Vec::new();
    while wanted.strong_count() > 0
        && let Ok(module) = Module::read(&mut content)
    {
        // An input or a checkpoint may have taken the place.
        placed.extend(module.write(work).ok());
    }
    placed
}

/// One `.pyc` file.
struct Module {
    path: String,
    content: Vec<u8>,
}

impl Module {
    fn read(from: &mut impl Read) -> io::Result<Self> {
        let mut path = vec![0; read_length(from)?];
        let mut content = vec![0; read_length(from)?];
        from.read_exact(&mut path)?;
        from.read_exact(&mut content)?;

        let path = files::text(path)?;
        Ok(Self { path, content })
    }

    fn write(&self, work: &Path) -> io::Result<Metadata> {
        let parts = parts(&self.path).unwrap_or_default();
        let [package @ .., DIRECTORY, name] = parts.as_slice() else {
            return Err(ErrorKind::InvalidData.into());
        };
        if !name.ends_with(".pyc") {
            return Err(ErrorKind::InvalidData.into());
        }

        let package = work.join(package.join("/"));
        let directory = files::directory(&package.join(DIRECTORY))
            .or_else(|_| files::folders(&package, &[DIRECTORY]))?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mut file = File::from(openat(
            &directory,
            *name,
            flags,
            Mode::from_raw_mode(0o644),
        )?);

        let written = file.write_all(&self.content).and_then(|()| file.metadata());
        if written.is_err() {
            // Python fails to import a module whose bytecode is cut short.
            unlinkat(&directory, *name, AtFlags::empty())?;
        }
        written
    }
}

fn read_length(from: &mut impl Read) -> io::Result<usize> {
    let mut bytes = [0; 4];
    from.read_exact(&mut bytes)?;

    let length = u32::from_le_bytes(bytes);
    if length > MAX_FIELD_BYTES {
        return Err(ErrorKind::InvalidData.into());
    }
    Ok(length as usize)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::{fs, os::unix::fs::symlink};

    use walkdir::WalkDir;

    use super::*;

    fn record(path: &str) -> Vec<u8> {
        let lengths = [path.len() as u32, 4].map(u32::to_le_bytes);
        [lengths.as_flattened(), path.as_bytes(), b"code".as_slice()].concat()
    }

    #[test]
    fn only_whole_and_new_files_in_pycache_directories_are_written() {
        let root = tempfile::tempdir().unwrap();
        let work = root.path().join("work");
        fs::create_dir_all(work.join("lib/__pycache__")).unwrap();
        fs::write(work.join("lib/__pycache__/input.pyc"), "input").unwrap();
        symlink("..", work.join("up")).unwrap();

        let paths = [
            "__pycache__/main.pyc",
            "main.py",
            "__pycache__/main.py",
            "../__pycache__/outside.pyc",
            "up/__pycache__/outside.pyc",
            "absent/__pycache__/a.pyc",
            "lib/__pycache__/input.pyc",
            "lib/__pycache__/a.pyc",
            "lib/__pycache__/cut.pyc",
        ];
        let mut content = paths.map(record).concat();
        content.pop();

        let waiting = Arc::new(());
        let placed = write_all(content.as_slice(), &work, &Arc::downgrade(&waiting));

        let mut found = Vec::new();
        for entry in WalkDir::new(root.path()).sort_by_file_name() {
            let entry = entry.unwrap();
            if entry.file_type().is_file() {
                let path = entry.path().strip_prefix(root.path()).unwrap();
                let text = fs::read_to_string(entry.path()).unwrap();
                found.push(format!("{} {text}", path.display()));
            }
        }
        let expected = [
            "work/__pycache__/main.pyc code",
            "work/lib/__pycache__/a.pyc code",
            "work/lib/__pycache__/input.pyc input",
        ];
        assert_eq!(found, expected);
        assert_eq!(placed.len(), 2);
    }
}
