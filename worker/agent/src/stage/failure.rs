//! Failures of S3, as a task's end reports them.

use std::error::Error;

use aws_sdk_s3::{
    config::http::HttpResponse,
    error::{ProvideErrorMetadata, SdkError},
};

/// A failure of staging.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct StageFailure {
    /// One line for people; names the key, or the file.
    pub detail: String,
    /// Whether another attempt may fare better: the fault lies with the infrastructure.
    pub retryable: bool,
}

/// The kinds of S3 errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trouble {
    /// No such bucket, key or upload.
    Missing,
    Denied,
    /// The object is not the version that was asked for.
    Changed,
    /// Server errors, throttling, timeouts, broken connections.
    Transient,
    /// The request itself is wrong.
    Refused,
}

impl StageFailure {
    /// A failure that a retry can't fix.
    pub(super) fn permanent(subject: &str, what: impl std::fmt::Display) -> StageFailure {
        StageFailure { detail: one_line(format!("{subject}: {what}")), retryable: false }
    }

    /// A failure that a retry may fix.
    pub(super) fn transient(subject: &str, what: impl std::fmt::Display) -> StageFailure {
        StageFailure { detail: one_line(format!("{subject}: {what}")), retryable: true }
    }

    /// A failure of the local disk; retryable, since another worker may have room.
    pub(super) fn of_disk(subject: &str, error: &std::io::Error) -> StageFailure {
        StageFailure::transient(subject, error)
    }

    pub(super) fn of_request<E>(url: &str, error: &SdkError<E, HttpResponse>) -> StageFailure
    where
        E: ProvideErrorMetadata + Error + 'static,
    {
        match trouble(error) {
            Trouble::Missing if error.code() == Some("NoSuchBucket") => StageFailure::permanent(url, "no such bucket"),
            Trouble::Missing => StageFailure::permanent(url, "no such key"),
            Trouble::Denied => StageFailure::permanent(url, "access denied"),
            Trouble::Changed => StageFailure::permanent(url, "the object was replaced since"),
            Trouble::Transient => StageFailure::transient(url, describe(error)),
            Trouble::Refused => StageFailure::permanent(url, describe(error)),
        }
    }
}

/// Sorts an error by what can be done about it.
pub(super) fn trouble<E: ProvideErrorMetadata>(error: &SdkError<E, HttpResponse>) -> Trouble {
    let SdkError::ServiceError(answer) = error else {
        let ours = matches!(error, SdkError::ConstructionFailure(_));
        return if ours { Trouble::Refused } else { Trouble::Transient };
    };
    // S3's error codes: docs.aws.amazon.com/AmazonS3/latest/API/ErrorResponses.html
    match answer.err().code() {
        Some("SlowDown" | "Throttling" | "ThrottlingException" | "RequestTimeout" | "InternalError") => {
            return Trouble::Transient;
        }
        // Credentials that are renewed in a moment, a clock that is being set.
        Some("ExpiredToken" | "TokenRefreshRequired" | "RequestTimeTooSkewed" | "OperationAborted") => {
            return Trouble::Transient;
        }
        _ => {}
    }
    match answer.raw().status().as_u16() {
        404 => Trouble::Missing,
        401 | 403 => Trouble::Denied,
        412 => Trouble::Changed,
        429 | 500.. => Trouble::Transient,
        // A completion may report its failure in the body of a success.
        200..300 => Trouble::Transient,
        _ => Trouble::Refused,
    }
}

/// S3's error code and message, or else the chain of transport errors.
pub(super) fn describe<E: ProvideErrorMetadata + Error + 'static>(error: &SdkError<E, HttpResponse>) -> String {
    match (error.code(), error.message()) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code.to_owned(),
        (None, _) => with_causes(error),
    }
}

fn with_causes(error: &dyn Error) -> String {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

fn one_line(mut text: String) -> String {
    // The report's own bound is 1 KiB.
    text.truncate(text.floor_char_boundary(900));
    text.replace(|character: char| character.is_control(), " ")
}
