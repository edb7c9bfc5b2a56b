//! The image of a job: checked at the submit, and pulled by workers.

use proto::{
    image::{self, Location, Reference},
    internal::Refusal,
    secrets,
    v1::JobSpec,
};

use super::path::check_place;
use crate::refusal::invalid;

/// Checks the job's image, if it has one.
pub(super) fn check(spec: &JobSpec, grid_prefix: &str) -> Result<(), Refusal> {
    let Some(image) = &spec.image else {
        return Ok(());
    };

    let reference =
        Reference::parse(&image.reference).map_err(|why| invalid("image", why, image::HINT))?;
    if let Location::S3(folder) = &reference.location {
        check_place("image", &format!("{folder}/"), grid_prefix)?;
    }
    if !image.secret.is_empty() {
        check_secret(&image.secret, &reference.location)?;
    }

    if !image.user.is_empty() && !image::is_user(&image.user) {
        let hint = "write USER or USER:GROUP, by names or numbers";
        return Err(invalid("image_user", "invalid user", hint));
    }
    if image.entrypoint().contains('\0') {
        return Err(invalid("entrypoint", "it has a zero byte", "remove it"));
    }

    Ok(())
}

/// Checks the source of the credentials for an image at this location.
fn check_secret(source: &str, location: &Location) -> Result<(), Refusal> {
    if secrets::Source::parse(source).is_none() {
        let hint = "write `ssm:/PATH` or `file:NAME`";
        return Err(invalid("image_secret", "invalid secret source", hint));
    }

    if !matches!(location, Location::Registry { .. }) {
        let message = "only a registry takes credentials";
        return Err(invalid("image_secret", message, "leave it out"));
    }
    Ok(())
}
