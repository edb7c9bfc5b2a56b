//! The directories that the operator lists in `mounts`, and a job's choice among them. The keeper resolves the job's paths.

use std::path::{Component, Path, PathBuf};

use proto::{limits::LABEL_BYTES, mounts::LABEL_PREFIX, v1::Mount};
use worker_keeper::protocol::Volume;

use super::{
    ImageError,
    audience::{Audience, Requester},
};

/// One entry of `mounts`.
#[derive(Debug, Clone)]
pub struct MountRule {
    name: String,
    /// The path as the operator wrote it, by which jobs name it.
    path: PathBuf,
    /// The same without links.
    pub directory: PathBuf,
    writable: bool,
    audience: Audience,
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
        let directory = path.canonicalize().ok().filter(|found| found.is_dir());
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
    fn below<'a>(&self, source: &'a str) -> Option<&'a Path> {
        let source = Path::new(source);
        source
            .strip_prefix(&self.name)
            .or(source.strip_prefix(&self.path))
            .ok()
    }
}

/// The keeper's form of a job's mounts, parents first.
pub fn volumes(
    rules: &[MountRule],
    mounts: &[Mount],
    requester: Requester<'_>,
) -> Result<Vec<Volume>, ImageError> {
    let mut volumes = mounts
        .iter()
        .map(|mount| volume(rules, mount, requester))
        .collect::<Result<Vec<_>, _>>()?;
    volumes.sort_by_key(|volume| Path::new(&volume.target).iter().count());
    Ok(volumes)
}

fn volume(
    rules: &[MountRule],
    mount: &Mount,
    requester: Requester<'_>,
) -> Result<Volume, ImageError> {
    if mount.source.is_empty() {
        return Ok(Volume {
            target: mount.path.clone(),
            ..Volume::default()
        });
    }
    let allowed = rules
        .iter()
        .filter(|rule| rule.audience.includes(requester));
    let matching = allowed.filter_map(|rule| Some((rule, rule.below(&mount.source)?)));
    let best = matching.max_by_key(|(rule, _)| (rule.writable, rule.path.iter().count()));
    let (rule, below) = best.ok_or_else(|| ImageError::NotListed {
        mount: mount.source.clone(),
    })?;
    Ok(Volume {
        directory: rule.directory.to_string_lossy().into_owned(),
        below: below.to_string_lossy().into_owned(),
        target: mount.path.clone(),
        writable: rule.writable && !mount.read_only,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_job_gets_the_most_that_an_entry_allows_it() {
        let rules = [
            "tools=/usr/",
            "tools=/usr:rw=owner:ann",
            "etc=/etc:ro=queue:ml",
        ];
        let rules = rules.map(|text| MountRule::parse(text).unwrap());
        assert_eq!(rules[0].labels(), ["mount:tools", "mount:/usr"]);
        for (source, owner, expected) in [
            ("tools", "bob", Some(("", false))),
            ("tools//a/b", "ann", Some(("a/b", true))),
            ("/usr/a", "bob", Some(("a", false))),
            ("/usr2", "bob", None),
            ("tools2", "bob", None),
            ("etc", "ann", None),
        ] {
            let mount = Mount {
                source: source.into(),
                ..Mount::default()
            };
            let found = volume(&rules, &mount, Requester { owner, queue: "" }).ok();
            assert_eq!(
                found
                    .as_ref()
                    .map(|volume| (volume.below.as_str(), volume.writable)),
                expected,
                "{source}"
            );
        }
        for text in [
            "/usr",
            "a/b=/usr",
            "a=usr",
            "a=/usr/..",
            "a=/",
            "a=/proc/1",
            "a=/usr:wr",
            "a=/usr=ann",
        ] {
            assert!(MountRule::parse(text).is_err(), "{text}");
        }
    }
}
