//! The configuration with which this machine calls AWS, and the failures of those calls.

use std::time::Duration;

use aws_config::SdkConfig;
use aws_sdk_autoscaling::error::{ProvideErrorMetadata, SdkError};
use millgrid_aws::{Access, denial};

/// The timeout of one try of a call.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The error codes with which the services that are called here ask a caller to slow down.
const THROTTLING: [&str; 5] = [
    "Throttling",
    "ThrottlingException",
    "RequestLimitExceeded",
    "RequestThrottled",
    "TooManyRequestsException",
];
/// The error codes for a missing permission.
const DENIED: [&str; 3] = [
    "UnauthorizedOperation",
    "AccessDenied",
    "AccessDeniedException",
];

/// The SDK's configuration for an instance in this region.
pub async fn config(region: &str) -> SdkConfig {
    let region = Some(region.to_owned());
    millgrid_aws::load(Access {
        region,
        attempt_timeout: Some(TIMEOUT),
        ..Access::default()
    })
    .await
}

/// A call to AWS that failed after the SDK's own retries.
#[derive(Debug, thiserror::Error)]
#[error("{action} failed: {reason}")]
pub struct AwsError {
    /// The call as IAM names it, e.g. `ec2:CreateVolume`.
    action: &'static str,
    reason: String,
    /// AWS's error code; empty if there was no answer.
    code: String,
    is_transient: bool,
}

impl AwsError {
    /// Describes an error of the SDK, whose own message has no details.
    pub fn new(
        action: &'static str,
        error: &SdkError<impl ProvideErrorMetadata + std::error::Error + 'static>,
    ) -> Self {
        let code = error.code().unwrap_or_default();
        let status = error
            .raw_response()
            .map(|response| response.status().as_u16());
        let mut reason = match (error.message(), status) {
            (_, None) => format!("AWS can't be reached: {}", millgrid_aws::root_cause(error)),
            (_, Some(status)) if code.is_empty() => {
                format!("HTTP status {status}: {}", millgrid_aws::root_cause(error))
            }
            (Some(message), _) => format!("{} ({code})", denial::readable(message)),
            (None, _) => code.to_owned(),
        };
        if is_denial(code) && !denial::is_by_organization(&reason) {
            reason = format!("{reason}; allow {action} to the machine's role");
        }
        let is_transient =
            is_throttling(code) || status.is_none_or(|status| status == 429 || status >= 500);
        Self {
            action,
            reason,
            code: code.to_owned(),
            is_transient,
        }
    }

    /// AWS's error code; empty if there was no answer.
    pub fn code(&self) -> &str {
        &self.code
    }

    /// Whether AWS was throttling, failing or unreachable, so that the same call may succeed later.
    pub fn is_transient(&self) -> bool {
        self.is_transient
    }
}

/// Whether an error code means that a permission is missing.
pub fn is_denial(code: &str) -> bool {
    DENIED.contains(&code)
}

/// Whether an error code means that a rate limit was exceeded.
pub fn is_throttling(code: &str) -> bool {
    THROTTLING.contains(&code)
}
