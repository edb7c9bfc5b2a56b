//! The credentials and the region with which this machine calls AWS.

use std::time::Duration;

use aws_config::SdkConfig;
use aws_sdk_autoscaling::error::{ProvideErrorMetadata, SdkError};
use millgrid_aws::Access;

/// The timeout of one try of a call.
const PATIENCE: Duration = Duration::from_secs(10);

/// The SDK's configuration: on EC2, the machine's region and role.
pub async fn config() -> SdkConfig {
    patient_config(PATIENCE).await
}

/// Like [`config()`], with this timeout for each try.
pub async fn patient_config(patience: Duration) -> SdkConfig {
    millgrid_aws::load(Access { attempt_timeout: Some(patience), ..Access::default() }).await
}

/// The reason for a failed call: the service's own message if there is one, since the SDK's message has no details.
pub fn why(error: &SdkError<impl ProvideErrorMetadata + std::error::Error + 'static>) -> String {
    match (error.code(), error.message()) {
        (Some(code), Some(message)) => format!("{message} ({code})"),
        _ => millgrid_aws::root_cause(error),
    }
}
