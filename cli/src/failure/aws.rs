//! Errors of the AWS SDK as failures of a command.

use std::error::Error;

use aws_sdk_sts::error::ProvideErrorMetadata;

use crate::failure::Failure;

const CREDENTIALS_HINT: &str = "check your AWS credentials, for example with `aws sts get-caller-identity`; AWS_PROFILE selects a \
                      profile, and `aws sso login` renews a session";

/// The failure of a call. `action` is its name in IAM, such as `ssm:PutParameter`.
pub fn failed(action: &str, error: &(impl ProvideErrorMetadata + Error + 'static)) -> Failure {
    let Some(code) = error.code() else {
        let cause = millgrid_aws::root_cause(error);
        return Failure::unavailable(format!(
            "{action} failed: {}",
            cause.lines().next().unwrap_or_default()
        ))
        .hint(format!(
            "check the network and the region; {CREDENTIALS_HINT}"
        ));
    };
    let message = format!(
        "{action} failed: {code}: {}",
        error.message().unwrap_or("no details")
    );
    if code.starts_with("AccessDenied") || code == "UnauthorizedOperation" {
        Failure::denied(message).hint(format!(
            "ask an administrator of the AWS account to allow `{action}`"
        ))
    } else if code.starts_with("ExpiredToken")
        || ["InvalidClientTokenId", "UnrecognizedClientException"].contains(&code)
    {
        Failure::denied(message).hint(CREDENTIALS_HINT)
    } else {
        Failure::unavailable(message).hint("run the command again")
    }
}
