//! The failure of an SDK call, as a message and whether a retry may help.

use std::error::Error;

use aws_sdk_s3::error::{ProvideErrorMetadata, SdkError};
use aws_smithy_http::endpoint::ResolveEndpointError;

/// Why a program can't use an AWS service other than S3 and STS.
pub const NOT_BUILT: &str = "this program was built without the feature `aws`";
/// The way out of [`NOT_BUILT`].
pub const HOW_TO_BUILD: &str =
    "install it with `cargo xtask install`, or build it without `--no-default-features`";

/// Transient errors that AWS sends with a status of 4xx, other than those of throttling.
const TRANSIENT: [&str; 7] = [
    "ExpiredToken",
    "ExpiredTokenException",
    "InternalServerError",
    "RequestExpired",
    "RequestLimitExceeded",
    "RequestTimeout",
    "TooManyRequestsException",
];
/// Characters of a service's message that are kept.
const MESSAGE_CHARS: usize = 500;

/// A call to AWS that has failed after the SDK's own retries.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct CallError {
    /// The service's error code, such as `AccessDenied`; `None` if it gave none or wasn't reached.
    pub code: Option<String>,
    /// Whether the service is away or throttles. A denial or an invalid request is not transient.
    pub is_transient: bool,
    message: String,
}

impl CallError {
    /// The failure of every call to a service that this build lacks.
    pub fn not_built() -> Self {
        Self::permanent(format!("{NOT_BUILT}; {HOW_TO_BUILD}"))
    }

    pub(crate) fn permanent(message: String) -> Self {
        Self {
            code: None,
            is_transient: false,
            message,
        }
    }

    pub(crate) fn transient(message: &str) -> Self {
        Self {
            code: None,
            is_transient: true,
            message: message.to_owned(),
        }
    }
}

impl<E: Error + ProvideErrorMetadata + 'static> From<SdkError<E>> for CallError {
    fn from(error: SdkError<E>) -> Self {
        let Some(status) = error.raw_response().map(|response| response.status()) else {
            // Credentials may be late while the metadata service is slow, but an invalid region stays invalid.
            let mut causes =
                std::iter::successors(Some(&error as &(dyn Error + 'static)), |error| {
                    (*error).source()
                });
            let is_invalid = matches!(error, SdkError::ConstructionFailure(_))
                || causes.any(|cause| cause.is::<ResolveEndpointError>());
            return Self {
                code: None,
                is_transient: !is_invalid,
                message: crate::root_cause(&error),
            };
        };
        let message = match (error.code(), error.message()) {
            (Some(code), Some(message)) if !message.is_empty() => format!("{code}: {message}"),
            (Some(code), _) => code.to_owned(),
            (None, _) => format!("unexpected response with status {}", status.as_u16()),
        };
        let is_transient = !status.is_client_error()
            || matches!(status.as_u16(), 408 | 429)
            || error
                .code()
                .is_some_and(|code| code.contains("Throttl") || TRANSIENT.contains(&code));
        let message = message.chars().take(MESSAGE_CHARS).collect();
        Self {
            code: error.code().map(str::to_owned),
            is_transient,
            message,
        }
    }
}
