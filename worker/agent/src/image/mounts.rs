//! The directories that the operator lists in `mounts`, and a job's choice among them. The keeper resolves the job's paths.

use std::path::Path;

use proto::v1::Mount;
use worker_keeper::protocol::Volume;

use super::ImageError;
use crate::config::images::{audience::Requester, mount_rule::MountRule};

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
