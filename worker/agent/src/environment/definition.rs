//! The hashes that decide which tasks share an environment.

use std::{
    collections::BTreeSet,
    io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use blake3::{Hash, Hasher};
use walkdir::WalkDir;

use super::Request;
use crate::{attempt::launch::Launch, files};

/// The files that uv or a build backend reads to learn what to install, wherever they are in the project.
const NAMES: [&str; 6] = ["pyproject.toml", "uv.lock", "uv.toml", ".python-version", "setup.py", "setup.cfg"];
/// The options by which one requirements file includes another.
const INCLUDES: [&str; 4] = ["--requirement", "--constraint", "-r", "-c"];

/// The hash of all that a build depends on beside files: owner, user, image, options, and the variables that uv reads.
pub(super) fn of_settings(request: &Request<'_>, launch: &Launch) -> Hash {
    let mut hasher = Hasher::new();
    let user = request.user().to_le_bytes();
    for part in [request.task.job.owner.as_bytes(), &user, request.image_digest(), &request.wanted.encode_to_vec()] {
        add(&mut hasher, part);
    }
    // Secrets are left out: a new password for an index gives the same packages.
    for name in request.spec.env.keys().filter(|name| name.starts_with("UV_") || *name == "PATH") {
        add(&mut hasher, name.as_bytes());
        add(&mut hasher, launch.variable(name).unwrap_or_default());
    }
    hasher.finalize()
}

/// The hash of the settings and of every file that the build gets.
pub(super) fn of_request(request: &Request<'_>, settings: Hash) -> Hash {
    let mut hasher = Hasher::new_keyed(settings.as_bytes());
    add(&mut hasher, b"request");
    add(&mut hasher, request.spec.project().map_or(&[][..], |project| &project.hash[..]));
    for file in request.spec.files.iter().filter(|file| file.path == request.wanted.requirements) {
        add(&mut hasher, &file.encode_to_vec());
    }
    hasher.finalize()
}

/// The hash of the settings and of the project's files that define its environment. Its code is not among them.
pub(super) fn of_project(settings: Hash, project: &Path, requirements: &str) -> io::Result<Hash> {
    let mut paths = BTreeSet::new();
    for entry in WalkDir::new(project) {
        let path = entry?.into_path();
        if NAMES.iter().any(|name| path.ends_with(name)) || path.extension().is_some_and(|suffix| suffix == "whl") {
            paths.extend(resolved(project, &path));
        }
    }
    if !requirements.is_empty() {
        paths.extend(with_includes(project, &project.join(requirements))?);
    }
    let mut hasher = Hasher::new_keyed(settings.as_bytes());
    for path in paths {
        add(&mut hasher, path.strip_prefix(project).unwrap_or(&path).as_os_str().as_bytes());
        add(&mut hasher, Hasher::new().update_reader(files::open(&path)?)?.finalize().as_bytes());
    }
    Ok(hasher.finalize())
}

/// A requirements file, and those of the project that it includes, directly or not.
fn with_includes(project: &Path, first: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let (mut found, mut pending) = (BTreeSet::new(), vec![first.to_owned()]);
    while let Some(named) = pending.pop() {
        let Some(path) = resolved(project, &named).filter(|path| found.insert(path.clone())) else { continue };
        for line in String::from_utf8_lossy(&files::read(&path)?).lines() {
            let line = line.split(" #").next().unwrap_or_default().trim();
            let included = INCLUDES.iter().find_map(|option| line.strip_prefix(option));
            pending.extend(included.map(|name| named.with_file_name(name.trim_start_matches([' ', '\t', '=']))));
        }
    }
    Ok(found)
}

/// The regular file of the project that a path leads to, through any links.
fn resolved(project: &Path, path: &Path) -> Option<PathBuf> {
    path.canonicalize().ok().filter(|path| path.starts_with(project) && path.is_file())
}

fn add(hasher: &mut Hasher, part: &[u8]) {
    hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs;

    use super::*;

    #[test]
    fn dependencies_change_the_definition_and_code_does_not() {
        let root = tempfile::tempdir().unwrap();
        let project = root.path().canonicalize().unwrap();
        fs::create_dir(project.join("lib")).unwrap();
        fs::write(project.join("lib/all.txt"), "-r ../base.txt # shared\n--constraint=pins.txt\n-r all.txt\n").unwrap();
        let definition = || of_project(blake3::hash(b""), &project, "lib/all.txt").unwrap();
        for (name, matters) in [
            ("train.py", false),
            ("lib/notes.txt", false),
            ("uv.lock", true),
            ("lib/pyproject.toml", true),
            ("base.txt", true),
            ("lib/pins.txt", true),
            ("lib/tool-1-py3-none-any.whl", true),
        ] {
            for content in ["one", "two"] {
                let before = definition();
                fs::write(project.join(name), content).unwrap();
                assert_eq!(definition() != before, matters, "{name}");
            }
        }
    }
}
