//! A release's tarballs and wheels, and the list of their checksums.

use std::{
    collections::BTreeMap,
    io::{self, Cursor, Read},
    path::Path,
};

use cli_base::failure::Failure;
use flate2::read::MultiGzDecoder;
use sha2::{Digest, Sha256};
use zip::ZipArchive;

use super::{Contents, MAX_PROGRAM_BYTES, NAMES, Programs, VERSION, location::Location, unusable};
use crate::architecture::Architecture;

/// The list of a release's files, as `sha256sum` writes it.
pub const CHECKSUMS: &str = "SHA256SUMS";
/// The largest list of checksums.
const MAX_CHECKSUMS_BYTES: usize = 1 << 20;
/// The largest tarball or wheel.
const MAX_PACKAGE_BYTES: usize = 1 << 30;

/// The programs of this version in a release's directory, for the first of the architectures that it has.
pub async fn choose(
    directory: &Location,
    wanted: &[Architecture],
) -> Result<Option<Programs>, Failure> {
    let listed = checksums(directory)
        .await?
        .ok_or_else(|| unusable(&directory.join(CHECKSUMS), "is missing"))?;
    for architecture in wanted {
        // Wheels come first: a tarball beside the installed wheel may be left from an earlier build.
        for (name, sha256) in listed
            .iter()
            .rev()
            .filter(|(name, _)| is_for(name, *architecture))
        {
            if let Some(programs) = read(&directory.join(name), Some(sha256)).await? {
                return Ok(Some(programs));
            }
        }
    }
    Ok(None)
}

/// The programs in one tarball or wheel. Only a local file may lack a checksum.
pub async fn open(package: &Location) -> Result<Programs, Failure> {
    let sha256 = checksums(&package.parent())
        .await?
        .and_then(|mut listed| listed.remove(package.name()));
    if sha256.is_none() && matches!(package, Location::Url(_)) {
        return Err(unusable(
            package,
            &format!("is not listed in a `{CHECKSUMS}` beside it"),
        ));
    }
    read(package, sha256.as_deref())
        .await?
        .ok_or_else(|| unusable(package, "is missing"))
}

/// The checksums by file name; `None` if the directory has no list.
async fn checksums(directory: &Location) -> Result<Option<BTreeMap<String, String>>, Failure> {
    let entry = |line: &str| {
        let (sha256, name) = line.split_once(' ')?;
        let name = name.trim_start_matches([' ', '*']).trim_start_matches("./");
        (!name.contains('/')).then(|| (name.to_owned(), sha256.to_ascii_lowercase()))
    };
    let list = directory.join(CHECKSUMS).read(MAX_CHECKSUMS_BYTES).await?;
    Ok(list.map(|list| {
        String::from_utf8_lossy(&list)
            .lines()
            .filter_map(entry)
            .collect()
    }))
}

/// Whether `cargo xtask package` or `wheel` gives this name to the Linux programs of this version.
fn is_for(name: &str, architecture: Architecture) -> bool {
    let (tarball, wheel_end) = match architecture {
        Architecture::Amd64 => ("amd64", "_x86_64.whl"),
        Architecture::Arm64 => ("arm64", "_aarch64.whl"),
    };
    let tags = name
        .strip_prefix(&format!("millgrid_bin-{VERSION}-"))
        .unwrap_or_default();
    name == format!("millgrid-{VERSION}-{tarball}.tar.gz")
        || (tags.contains("linux") && tags.ends_with(wheel_end))
}

async fn read(package: &Location, sha256: Option<&str>) -> Result<Option<Programs>, Failure> {
    let Some(bytes) = package.read(MAX_PACKAGE_BYTES).await? else {
        return Ok(None);
    };
    if sha256.is_some_and(|sha256| sha256 != hex::encode(Sha256::digest(&bytes))) {
        return Err(unusable(
            package,
            &format!("doesn't match its checksum in `{CHECKSUMS}`"),
        )
        .hint("download or build both files again"));
    }
    let contents = if bytes.starts_with(b"PK") {
        unzip(&bytes)
    } else {
        untar(&bytes)
    };
    let contents = contents.map_err(|error| {
        unusable(
            package,
            &format!("is not a valid tarball or wheel: {error}"),
        )
    })?;
    Programs::check(package, contents).map(Some)
}

fn unzip(wheel: &[u8]) -> io::Result<Contents> {
    let mut archive = ZipArchive::new(Cursor::new(wheel))?;
    let mut contents = Contents::new();
    for index in 0..archive.len() {
        let entry = archive.by_index(index)?;
        let path = entry.enclosed_name().unwrap_or_default();
        keep_program(&path, "scripts", entry, &mut contents)?;
    }
    Ok(contents)
}

fn untar(tarball: &[u8]) -> io::Result<Contents> {
    let mut archive = tar::Archive::new(MultiGzDecoder::new(tarball));
    let mut contents = Contents::new();
    for entry in archive.entries()? {
        let entry = entry?;
        let path = entry.path()?.into_owned();
        keep_program(&path, "bin", entry, &mut contents)?;
    }
    // gzip's own checksum follows the archive's end.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    Ok(contents)
}

/// Reads an archive's entry if it is a program in a directory of this name.
fn keep_program(
    path: &Path,
    directory: &str,
    entry: impl Read,
    contents: &mut Contents,
) -> io::Result<()> {
    if let Some(name) = NAMES
        .into_iter()
        .find(|name| path.ends_with(Path::new(directory).join(name)))
    {
        let mut content = Vec::new();
        if entry
            .take(MAX_PROGRAM_BYTES as u64 + 1)
            .read_to_end(&mut content)?
            > MAX_PROGRAM_BYTES
        {
            return Err(io::Error::other(format!(
                "`{name}` is larger than {} GiB",
                MAX_PROGRAM_BYTES >> 30
            )));
        }
        contents.insert(name, content);
    }
    Ok(())
}
