//! Errors of the AWS SDK as failures of a command.

use std::error::Error;

use aws_sdk_sts::error::ProvideErrorMetadata;
use millgrid_aws::denial;

use crate::failure::Failure;

const CREDENTIALS_HINT: &str = "check your AWS credentials, for example with `aws sts get-caller-identity`; AWS_PROFILE selects a \
                      profile, and `aws sso login` renews a session";

/// The way out of a denial that no administrator of the account itself can lift.
pub const ORGANIZATION_ADVICE: &str = "a service control policy denies this, whatever your IAM permissions; ask the \
     administrator of your AWS organization to allow it, or in a project of AWS's new sign-up, check its spend limit and \
     advanced features";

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
    if denial::is_by_organization(&message) {
        Failure::denied(denial::readable(&message)).hint(ORGANIZATION_ADVICE)
    } else if code.starts_with("AccessDenied") || code == "UnauthorizedOperation" {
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

#[cfg(test)]
mod tests {
    use aws_sdk_sts::error::ErrorMetadata;

    use super::*;

    #[test]
    fn a_service_control_policy_is_named_instead_of_the_callers_permissions() {
        let error = ErrorMetadata::builder()
            .code("AccessDenied")
            .message("not authorized, with an explicit deny in a service control policy")
            .build();

        let failure = failed("ssm:GetParameters", &error);
        assert_eq!(failure.exit_code(), 4);
        assert_eq!(failure.hint_text(), ORGANIZATION_ADVICE);
    }
}
