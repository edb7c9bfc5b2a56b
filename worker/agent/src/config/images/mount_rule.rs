//! The directories that the operator lists in `mounts`.

use std::path::{Component, Path, PathBuf};

use proto::{limits::LABEL_BYTES, mounts::LABEL_PREFIX};

use crate::config::images::audience::Audience;

/// One entry of `mounts`.
#[derive(Debug, Clone)]
pub struct MountRule {
    pub name: String,
    /// The path as the operator wrote it, by which jobs name it.
    pub path: PathBuf,
    /// The same without links.
    pub directory: PathBuf,
    pub writable: bool,
    pub audience: Audience,
}

impl MountRule {
    /// Parses `NAME=/PATH[:ro|:rw][=queue:NAME|=owner:NAME]`.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let (name, rest) = text
            .split_once('=')
            .ok_or("is not a mount; write `NAME=/PATH`, or `NAME=/PATH:rw`")?;
        if !proto::mounts::is_name(name) {
            return Err("has an invalid name; use up to 64 letters, digits, `.`, `_` and `-`");
        }
        let (path, audience) = Audience::split_off(rest)?;
        let writable = path.ends_with(":rw");
        let path = Path::new(
            path.strip_suffix(":rw")
                .or(path.strip_suffix(":ro"))
                .unwrap_or(path),
        );
        let is_short = LABEL_PREFIX.len() + path.as_os_str().len() <= LABEL_BYTES;
        if !path.is_absolute()
            || !is_short
            || path.components().any(|part| part == Component::ParentDir)
        {
            return Err("needs an absolute path of up to 250 bytes, without `..`");
        }
        let directory = crate::files::shares::resolve_directory(path);
        let directory = directory.ok_or("doesn't name a directory; create or mount it first")?;
        if directory.parent().is_none() || directory.starts_with("/proc") {
            return Err(
                "would show the machine's processes; list a directory other than `/` and `/proc`",
            );
        }
        Ok(Self {
            name: name.to_owned(),
            path: path.iter().collect(),
            directory,
            writable,
            audience,
        })
    }

    /// The labels by which jobs find this entry.
    pub fn labels(&self) -> [String; 2] {
        [
            format!("{LABEL_PREFIX}{}", self.name),
            format!("{LABEL_PREFIX}{}", self.path.display()),
        ]
    }

    /// A job's source relative to the directory, if it is inside.
    pub fn below<'a>(&self, source: &'a str) -> Option<&'a Path> {
        let source = Path::new(source);
        source
            .strip_prefix(&self.name)
            .or(source.strip_prefix(&self.path))
            .ok()
    }
}
