//! `--image`, and the options that go with it.

use std::path::{Path, absolute};

use cli_base::{
    connection::context::Context,
    failure::Failure,
    grammar::{Malformed, mount},
};
use proto::{image::Reference, secrets, v1};

use super::options::Options;

/// The image that the options name, as a spec has it.
pub fn of(options: &Options) -> Result<Option<v1::Image>, Failure> {
    let [reference, secret, user, entrypoint] = [
        &options.image,
        &options.image_secret,
        &options.image_user,
        &options.entrypoint,
    ]
    .map(Clone::clone);
    let Some(reference) = reference else {
        let mount = options.mount.first().map(mount::written);
        let others = [
            ("mount", mount),
            ("image-secret", secret),
            ("image-user", user),
            ("entrypoint", entrypoint),
        ];
        return others
            .iter()
            .find(|(_, value)| value.is_some())
            .map_or(Ok(None), |(option, _)| {
                Err(Failure::usage(option, "the job has no image").hint("name one with `--image`"))
            });
    };
    let secret = secret.unwrap_or_default();
    let user = user.unwrap_or_default();
    Ok(Some(v1::Image {
        reference,
        secret,
        user,
        entrypoint,
        start_in_workdir: false,
    }))
}

/// Tells the submitter of a job with an image when it waits only because no worker can run images.
pub async fn note_unable_workers(job_id: u64, grid: &client::Grid, context: &Context) {
    // The job was accepted, whether or not this can be found out.
    if let Ok(answer) = grid
        .jobs()
        .explain(v1::ExplainJobRequest {
            job_id,
            index: None,
        })
        .await
        && let [reason] = &answer.reasons[..]
        && reason.reason() == v1::WaitReason::Constraint
    {
        context.note(&format!(
            "job {job_id} waits ({}): {}",
            reason.detail, reason.advice
        ));
    }
}

/// The value of `--image`. The relative path of a layout begins at `base`.
pub fn reference(text: &str, base: &Path) -> Result<String, Malformed> {
    let folder = text
        .strip_prefix("oci:")
        .or(text.starts_with('.').then_some(text));
    let text = match folder
        .filter(|folder| !folder.starts_with("s3://"))
        .map(|folder| absolute(base.join(folder)))
    {
        Some(Ok(path)) => format!("oci:{}", path.display()),
        Some(Err(error)) => return Err(Malformed::new(error.to_string())),
        None => text.to_owned(),
    };
    Reference::parse(&text)
        .map_err(|why| Malformed::new(format!("{why}; {}", proto::image::HINT)))?;
    Ok(text)
}

/// The value of `--image-secret`.
pub fn secret(text: &str) -> Result<String, Malformed> {
    let wrong = || {
        Malformed::new("not a secret; write `ssm:/PATH`, or `file:NAME` for a file on the worker")
    };
    secrets::Source::parse(text)
        .map(|_| text.to_owned())
        .ok_or_else(wrong)
}

/// The value of `--image-user`.
pub fn user(text: &str) -> Result<String, Malformed> {
    let wrong = || Malformed::new("not a user; write USER or USER:GROUP, by names or numbers");
    proto::image::is_user(text)
        .then(|| text.to_owned())
        .ok_or_else(wrong)
}
