//! Reads declarations from a directory, such as a mounted ConfigMap, in which `NAME.json` declares the pool `NAME`.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
};

/// The most bytes that are read of a file that declares a pool.
const MAX_DECLARATION_BYTES: u64 = 64 << 10;

/// Returns the text of each declaration by the name of its pool. More than `max_files` are an error.
pub async fn read(directory: PathBuf, max_files: usize) -> io::Result<BTreeMap<String, String>> {
    tokio::task::spawn_blocking(move || read_files(&directory, max_files)).await?
}

fn read_files(directory: &Path, max_files: usize) -> io::Result<BTreeMap<String, String>> {
    let mut texts = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let pool = path
            .file_name()
            .and_then(|name| name.to_str()?.strip_suffix(".json"));
        let Some(pool) = pool.filter(|pool| !pool.starts_with('.') && path.is_file()) else {
            continue;
        };
        let mut bytes = Vec::new();
        let read = File::open(&path)
            .and_then(|file| file.take(MAX_DECLARATION_BYTES).read_to_end(&mut bytes));
        read.map_err(|error| io::Error::other(format!("{pool}.json: {error}")))?;
        texts.insert(
            pool.to_owned(),
            String::from_utf8_lossy(&bytes).into_owned(),
        );
        if texts.len() > max_files {
            return Err(io::Error::other(format!(
                "it has more than {max_files} declarations"
            )));
        }
    }
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_visible_json_files_declare_pools() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let path = directory.path();
        fs::create_dir(path.join("..data"))?;
        for name in ["..data/cpu.json", ".#gpu.json", "gpu.json~"] {
            fs::write(path.join(name), "{}")?;
        }
        std::os::unix::fs::symlink("..data/cpu.json", path.join("cpu.json"))?;
        assert_eq!(
            read_files(path, 1)?,
            BTreeMap::from([("cpu".to_owned(), "{}".to_owned())])
        );
        assert!(read_files(path, 0).is_err());
        assert!(read_files(&path.join("absent"), 1).is_err());
        Ok(())
    }
}
