//! The image of a job: checked at the submit, and pulled by workers.

use proto::{
    image::{self, Location, Reference},
    internal::Refusal,
    secrets,
    v1::{Constraint, JobSpec},
};

use super::path::check_place;
use crate::refusal::invalid;

/// Checks the job's image, if it has one, and returns the constraint that keeps the job from workers that can't run it.
/// Workers of an older release, which would run the command without the image, lack the label too.
pub(super) fn check(spec: &JobSpec, grid_prefix: &str) -> Result<Option<Constraint>, Refusal> {
    let Some(image) = &spec.image else {
        return Ok(None);
    };
    let location = Reference::parse(&image.reference)
        .map_err(|why| invalid("image", why, image::HINT))?
        .location;
    if let Location::S3(folder) = &location {
        check_place("image", &format!("{folder}/"), grid_prefix)?;
    }
    if !image.secret.is_empty() && secrets::Source::parse(&image.secret).is_none() {
        return Err(invalid(
            "image_secret",
            "invalid secret source",
            "write `ssm:/PATH` or `file:NAME`",
        ));
    }
    if !image.secret.is_empty() && !matches!(location, Location::Registry { .. }) {
        return Err(invalid(
            "image_secret",
            "only a registry takes credentials",
            "leave it out",
        ));
    }
    if !image.user.is_empty() && !image::is_user(&image.user) {
        return Err(invalid(
            "image_user",
            "invalid user",
            "write USER or USER:GROUP, by names or numbers",
        ));
    }
    if image.entrypoint().contains('\0') {
        return Err(invalid("entrypoint", "it has a zero byte", "remove it"));
    }
    Ok(Some(Constraint {
        label: image::LABEL.to_owned(),
        values: vec!["on".to_owned()],
        ..Constraint::default()
    }))
}

/// Whether the job has a setting of its container that older workers would ignore.
pub(super) fn needs_current_worker(spec: &JobSpec) -> bool {
    !spec.mounts.is_empty()
        || spec.shm_mib > 0
        || spec
            .image
            .as_ref()
            .is_some_and(|image| image.start_in_workdir)
}
