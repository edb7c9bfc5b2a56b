//! What workers and the command line must agree on about S3 objects: the execute bit, and the meaning of a refusal.

use std::collections::HashMap;

use aws_sdk_s3::error::ProvideErrorMetadata;

/// The name of the user metadata that marks an executable file; its value is `true`.
pub const EXECUTABLE: &str = "millgrid-executable";

/// Whether an object's user metadata marks it as executable.
pub fn is_executable(metadata: Option<&HashMap<String, String>>) -> bool {
    metadata
        .and_then(|metadata| metadata.get(EXECUTABLE))
        .is_some_and(|value| value == "true")
}

/// The user metadata that records whether a file is executable.
pub fn metadata(is_executable: bool) -> HashMap<String, String> {
    is_executable
        .then(|| (EXECUTABLE.to_owned(), "true".to_owned()))
        .into_iter()
        .collect()
}

/// The reasons for which S3 answers with 403.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// The object is in a storage class that can't be read directly.
    #[error("the object is archived in Glacier; restore it first with `aws s3api restore-object`")]
    Archived,
    /// The caller may not use the object's KMS key; with AWS's explanation.
    #[error("access denied to the object's KMS key: {0}")]
    Key(String),
    /// S3 doesn't know the credentials; with its error code.
    #[error("access denied: S3 doesn't accept the credentials ({0})")]
    Credentials(String),
    /// A policy, or the state of the account, denies the request; with AWS's explanation.
    #[error("access denied: {0}")]
    Explained(String),
    /// S3 gives no reason. It answers so for a missing key too, and for a requester-pays bucket.
    #[error("access denied")]
    Unexplained,
}

impl Denial {
    /// Reads the error of a request that S3 has denied.
    pub fn of(error: &impl ProvideErrorMetadata) -> Self {
        let message = error.message().unwrap_or_default();
        // The caller's long ARN stands in front of the action, the resource and the kind of policy.
        let action = message
            .split_once(" is not authorized to perform: ")
            .map(|(_, action)| action);
        match (error.code().unwrap_or("AccessDenied"), action) {
            ("InvalidObjectState", _) => Self::Archived,
            (code, _) if code.starts_with("KMS.") || message.contains("kms:") => {
                Self::Key(action.unwrap_or(message).to_owned())
            }
            (code @ ("InvalidAccessKeyId" | "SignatureDoesNotMatch" | "InvalidToken"), _) => {
                Self::Credentials(code.to_owned())
            }
            (_, Some(action)) => Self::Explained(action.to_owned()),
            ("AccessDenied" | "Forbidden", None) => Self::Unexplained,
            (code, None) => Self::Explained(format!("{code}: {message}")),
        }
    }

    /// Whether this denial of a `GetObject` shows that the key is missing: only then does S3 check `s3:ListBucket`.
    pub fn means_missing_key(&self) -> bool {
        matches!(self, Self::Explained(action) if action.starts_with("s3:ListBucket "))
    }
}
