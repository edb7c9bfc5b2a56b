//! Lets a command such as `./run.sh` or `python app.py` find the image's files while it runs in the task's directory.
//!
//! Inputs and outputs have relative paths too, so the task can't start in `WORKDIR`. Instead, the entries of `WORKDIR` are
//! linked into its directory, and only if the command names a file there that it would otherwise miss.

use std::{
    collections::BTreeSet,
    fs::File,
    io,
    os::{
        fd::OwnedFd,
        unix::fs::{MetadataExt, fchown},
    },
    path::Path,
};

use bytes::Bytes;
use proto::v1::Output;
use rustix::{
    fs::{AtFlags, Dir, Mode, OFlags, fstat, mkdirat, openat, statat, symlinkat},
    io::Errno,
};
use worker_core::outputs::{self, Glob};

use super::root;
use crate::files::{self, IMAGE_LINK_PREFIX};

/// The most words of a command that are looked up in an image's `WORKDIR`.
const MAX_WORDS: usize = 256;
/// The most entries of an image's `WORKDIR` that are linked into a task's directory, besides those that its command names.
const MAX_LINKS: usize = 1_024;
/// The largest file of an image's `WORKDIR` that is copied into a task's directory because an output's pattern matches it.
const MAX_COPY_BYTES: u64 = 1 << 20;
/// The extensions of files that are run by an interpreter, and so need not be executable.
const SCRIPTS: [&str; 11] = [
    "py", "sh", "bash", "R", "r", "js", "mjs", "jar", "pl", "rb", "jl",
];

/// An image's `WORKDIR`.
pub struct Workdir<'a> {
    pub tree: &'a Path,
    /// Relative to the image's root.
    pub path: &'a str,
}

impl Workdir<'_> {
    /// Adds the links to `work`. `of_image` and `of_job` are the two parts of the command.
    pub fn link(
        &self,
        work: &Path,
        (of_image, of_job): (&[Bytes], &[Bytes]),
        outputs: &[Output],
    ) -> io::Result<()> {
        let globs: Vec<Glob> = outputs
            .iter()
            .flat_map(|output| Glob::parse(&output.glob))
            .collect();
        // An output that is written through a link would end up in the image.
        let may_be_output = |name: &str| {
            let is_directory = || self.find(name).is_some_and(|found| found.is_dir());
            globs.iter().any(|glob| {
                glob.names(name.as_ref()) || (glob.reaches(name.as_ref()) && is_directory())
            })
        };
        let is_output = |name: &str| {
            outputs
                .iter()
                .any(|output| first_part(&output.glob) == Some(name))
        };
        let mut names = BTreeSet::new();
        for (words, is_of_image) in [(of_image, true), (of_job, false)] {
            for path in paths(words) {
                let Some(name) = first_part(&path) else {
                    continue;
                };
                let Some(file) = self.find(&path).filter(|found| found.is_file()) else {
                    continue;
                };
                let is_script = path
                    .rsplit_once('.')
                    .is_some_and(|(_, extension)| SCRIPTS.contains(&extension));
                let is_program = is_script || (path.contains('/') && file.mode() & 0o100 != 0);
                let is_needed = if is_program {
                    !is_output(name)
                } else {
                    is_of_image && !may_be_output(name)
                };
                if is_needed && work.join(name).symlink_metadata().is_err() {
                    names.insert(name.to_owned());
                }
            }
        }
        let work = files::directory(work)?;
        // The other entries of `/` are the system's, not the program's.
        if !names.is_empty() && !self.path.is_empty() {
            let entries = Dir::new(root::open_in(self.tree, self.path)?)?
                .take(MAX_LINKS)
                .flatten();
            let entries =
                entries.filter_map(|entry| Some(entry.file_name().to_str().ok()?.to_owned()));
            for name in entries {
                if !may_be_output(&name) {
                    names.insert(name);
                } else if !names.contains(&name)
                    && statat(&work, &name, AtFlags::SYMLINK_NOFOLLOW).is_err()
                {
                    self.recreate(&work, &name, is_output(&name))?;
                }
            }
        }
        for name in names {
            match symlinkat(
                Path::new(IMAGE_LINK_PREFIX).join(self.path).join(&name),
                &work,
                &name,
            ) {
                // Staged files take precedence.
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Stands in for an entry that can't be a link: a directory starts empty, and a small file is copied. A file that an
    /// output names exactly (`is_output`) is left for the task to write.
    fn recreate(&self, work: &OwnedFd, name: &str, is_output: bool) -> io::Result<()> {
        let Ok(mut source) = root::open_in(self.tree, Path::new(self.path).join(name)) else {
            return Ok(());
        };
        let found = source.metadata()?;
        let owner = fstat(work)?;
        let mode = Mode::from_raw_mode((found.mode() & 0o755) | 0o600);
        let created = if found.is_dir() {
            mkdirat(work, name, mode)?;
            File::from(openat(
                work,
                name,
                OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC,
                Mode::empty(),
            )?)
        } else if !is_output && found.len() <= MAX_COPY_BYTES {
            let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
            let mut copy = File::from(openat(work, name, flags, mode)?);
            io::copy(&mut source, &mut copy)?;
            copy
        } else {
            return Ok(());
        };
        fchown(created, Some(owner.st_uid), Some(owner.st_gid))
    }

    fn find(&self, path: &str) -> Option<std::fs::Metadata> {
        root::open_in(self.tree, Path::new(self.path).join(path))
            .ok()?
            .metadata()
            .ok()
    }
}

/// The first part of a relative path without `..`.
fn first_part(path: &str) -> Option<&str> {
    outputs::parts(path)?.first().copied()
}

/// Everything in a command, or in a shell's command line within it, that may be a path.
fn paths(command: &[Bytes]) -> Vec<String> {
    let is_separator =
        |character: char| character.is_whitespace() || ";&|()<>=\"'`".contains(character);
    let words = command
        .iter()
        .flat_map(|text| str::from_utf8(text))
        .flat_map(|text| text.split(is_separator));
    let mut paths = Vec::new();
    let mut previous = "";
    for word in words.filter(|word| !word.is_empty()).take(MAX_WORDS) {
        if previous == "-m" {
            let module = word.replace('.', "/");
            paths.extend([format!("{module}.py"), format!("{module}/__main__.py")]);
        }
        paths.push(word.to_owned());
        previous = word;
    }
    paths
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs;

    use super::*;

    #[test]
    fn entries_are_linked_only_for_a_command_that_would_miss_them() {
        let tree = tempfile::tempdir().unwrap();
        for (name, mode) in [
            ("run", 0o755),
            ("conf", 0o644),
            ("pkg/cli.py", 0o644),
            ("staged.py", 0o644),
        ] {
            let path = tree.path().join("app").join(name);
            fs::create_dir_all(path.parent().unwrap())
                .and_then(|()| files::write(&path, b"", mode))
                .unwrap();
        }
        for (of_image, of_job, glob, expected) in [
            ("./run", "", "out", "conf pkg run"),
            ("set -e;./run>out", "", "pkg/*.csv", "conf run"),
            ("./run", "", "*", "run"),
            ("tool --config=conf", "", "out", "conf pkg run"),
            ("python", "-m pkg.cli", "**/*.csv", "conf pkg run"),
            ("python staged.py", "", "out", ""),
            ("/app/run > conf", "", "c*", ""),
            ("", "run > conf", "out", ""),
            ("", "cc -o ./run a.c", "run", ""),
        ] {
            let work = tempfile::tempdir().unwrap();
            fs::write(work.path().join("staged.py"), "").unwrap();
            let outputs = [Output {
                glob: glob.into(),
                ..Output::default()
            }];
            let command = [of_image, of_job].map(Bytes::from);
            Workdir {
                tree: tree.path(),
                path: "app",
            }
            .link(work.path(), command.split_at(1), &outputs)
            .unwrap();
            let links = fs::read_dir(work.path())
                .unwrap()
                .flatten()
                .filter(|entry| files::is_image_link(&entry.path()));
            let mut names: Vec<String> = links
                .flat_map(|entry| entry.file_name().into_string())
                .collect();
            names.sort();
            assert_eq!(names.join(" "), expected, "{of_image} {of_job}");
        }
    }
}
