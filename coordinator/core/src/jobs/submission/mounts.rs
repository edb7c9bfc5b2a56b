//! A job's mounts and the size of its `/dev/shm`. Only a worker knows which sources exist.

use std::collections::BTreeSet;

use proto::{
    internal::Refusal,
    limits,
    v1::{Constraint, JobSpec},
};

use crate::refusal::invalid;

/// Checks the mounts, and returns the constraints that keep the job to workers that list their sources.
pub(super) fn check(spec: &JobSpec) -> Result<Vec<Constraint>, Refusal> {
    if spec.shm_mib > limits::MEMORY_MIB {
        return Err(invalid(
            "shm_size",
            "more than 4096T of shared memory",
            "give at most 4096T",
        ));
    }
    if spec.mounts.len() > limits::MOUNTS {
        let message = format!("{} mounts, {} at most", spec.mounts.len(), limits::MOUNTS);
        return Err(invalid(
            "mounts",
            message,
            "mount a directory that contains several of them",
        ));
    }
    if !spec.mounts.is_empty() && spec.image.is_none() {
        return Err(invalid(
            "mounts",
            "only a job with an image has mounts",
            "name one with `--image`",
        ));
    }
    let mut paths = BTreeSet::new();
    let mut constraints = Vec::new();
    for mount in &spec.mounts {
        parts(&mount.source)?;
        let needed = mount
            .constraint()
            .map_err(|why| invalid("mounts", why, "name one of the workers' `mounts`"))?;
        constraints.extend(needed.filter(|needed| !constraints.contains(needed)));
        let path = &mount.path;
        let place = parts(path)?;
        if !path.starts_with('/') || matches!(place.first(), None | Some(&("proc" | "sys" | "dev")))
        {
            let hint = "give an absolute path below `/`, outside `/proc`, `/sys` and `/dev`";
            return Err(invalid(
                "mounts",
                format!("nothing can be mounted at `{path}`"),
                hint,
            ));
        }
        if !paths.insert(place) {
            return Err(invalid(
                "mounts",
                format!("two mounts have the path `{path}`"),
                "leave one out",
            ));
        }
    }
    Ok(constraints)
}

/// The components of a source or a path.
fn parts(text: &str) -> Result<Vec<&str>, Refusal> {
    if text.len() > limits::MOUNT_PATH_BYTES || text.contains(char::is_control) {
        let message = format!(
            "a source or path has control characters or more than {} bytes",
            limits::MOUNT_PATH_BYTES
        );
        return Err(invalid("mounts", message, "use another one"));
    }
    let parts: Vec<&str> = text
        .split('/')
        .filter(|part| !matches!(*part, "" | "."))
        .collect();
    if parts.contains(&"..") {
        return Err(invalid(
            "mounts",
            format!("`{text}` contains `..`"),
            "write the path without it",
        ));
    }
    Ok(parts)
}
