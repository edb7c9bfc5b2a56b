//! Temporary credentials of an IAM role, narrowed by a session policy.

use std::time::Duration;

use aws_config::{SdkConfig, sts::AssumeRoleProvider};
use aws_sdk_s3::config::{Credentials, ProvideCredentials};

use crate::client::{Access, load};

/// The credentials' lifetime: the most that AWS allows where one role assumes another.
const LIFE: Duration = Duration::from_secs(3_600);

/// A role that this program may assume.
#[derive(Debug)]
pub struct Role {
    shared: SdkConfig,
    arn: String,
}

/// The failure to assume a role, with the message of AWS or the network.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NotAssumed(String);

impl Role {
    /// The endpoint of `access` is that of AWS STS.
    pub async fn new(arn: String, access: Access) -> Self {
        let endpoint = access.endpoint.clone();
        let shared = load(access).await;
        let shared = match endpoint {
            Some(url) => shared.into_builder().endpoint_url(url).build(),
            None => shared,
        };
        Self { shared, arn }
    }

    /// Credentials for an hour, which allow what both the role and `policy` allow.
    pub async fn assume(&self, session: &str, policy: &str) -> Result<Credentials, NotAssumed> {
        let builder = AssumeRoleProvider::builder(&self.arn).configure(&self.shared);
        let provider = builder.session_name(session).policy(policy).session_length(LIFE).build();
        provider.await.provide_credentials().await.map_err(|error| NotAssumed(crate::root_cause(&error)))
    }
}
