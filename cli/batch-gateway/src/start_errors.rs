//! The container's `reason` for an attempt that could not start, in the words of ECS and Docker.
//!
//! Workers of every release report only a cause and a sentence, so the sentence is matched here.

const PULL: &str = "CannotPullContainerError";
const START: &str = "CannotStartContainerError";
/// Nextflow doesn't retry a task whose reason has both `CannotPullContainer` and `unauthorized`.
const UNAUTHORIZED: &str = "CannotPullContainerError: unauthorized: pull access denied";
const NO_SECRET: &str = "ResourceInitializationError: unable to pull secrets or registry auth";

/// A phrase in a worker's sentence about an image, and the error that it stands for. Any other is a [`PULL`].
const IMAGE_ERRORS: [(&str, &str); 13] = [
    ("the registry denies access", UNAUTHORIZED),
    ("ECR needs a login", UNAUTHORIZED),
    ("ECR denies", UNAUTHORIZED),
    ("must hold USER:PASSWORD", UNAUTHORIZED),
    ("status 401", UNAUTHORIZED),
    ("status 403", UNAUTHORIZED),
    ("status 429", "CannotPullContainerError: toomanyrequests"),
    (
        "has no such image",
        "CannotPullContainerError: not found: manifest unknown",
    ),
    (
        "has no manifest for",
        "CannotPullContainerError: no matching manifest",
    ),
    (
        "has no room for it",
        "CannotPullContainerError: no space left on device",
    ),
    (
        "pass numeric IDs",
        "CannotStartContainerError: unable to find user",
    ),
    (
        "nor the job has a command",
        "CannotStartContainerError: no command specified",
    ),
    ("`mounts` don't list", START),
];

/// Advice for users of `millgrid submit`, and its equivalent in a job definition.
const ADVICE: [(&str, &str); 3] = [
    ("--image-secret", "`repositoryCredentials`"),
    ("--image-user", "`user`"),
    ("pass one after `--`", "set `command`"),
];

/// The reason for an attempt with this detail.
pub fn reason(detail: &str) -> String {
    let mut advised = detail.to_owned();
    for (option, field) in ADVICE {
        advised = advised.replace(option, field);
    }
    format!("{}: {advised}", error_of(detail))
}

fn error_of(detail: &str) -> &'static str {
    if detail.starts_with("the secret `") {
        return NO_SECRET;
    }
    let Some(about_image) = detail.strip_prefix("the image `") else {
        return START;
    };

    let (_reference, problem) = about_image.split_once("`: ").unwrap_or_default();
    IMAGE_ERRORS
        .iter()
        .find(|(phrase, _)| problem.contains(phrase))
        .map_or(PULL, |(_, error)| error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_has_the_error_of_ecs_and_names_fields_in_place_of_flags() {
        for (detail, error, advice) in [
            ("the image `a`: ECR needs a login; ask", UNAUTHORIZED, "ask"),
            (
                "the image `a`: the secret of --image-secret must hold USER:PASSWORD",
                UNAUTHORIZED,
                "of `repositoryCredentials` must",
            ),
            (
                "the image `a`: its /etc/passwd has no `bob`; pass numeric IDs to --image-user",
                "CannotStartContainerError: unable to find user",
                "to `user`",
            ),
            (
                "the image `oci:/status 401`: it is malformed",
                PULL,
                "malformed",
            ),
            ("the secret `file:a`: it is missing", NO_SECRET, "missing"),
            ("no such program", START, "program"),
        ] {
            assert_eq!(error_of(detail), error, "{detail}");
            assert!(reason(detail).contains(advice), "{detail}");
        }
    }
}
