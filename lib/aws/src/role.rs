//! Temporary credentials of an IAM role, narrowed by a session policy.

use aws_sdk_sts::{Client, config, types::Credentials};

use crate::{
    CallError,
    client::{Access, load},
};

/// The credentials' lifetime: the most that AWS allows where one role assumes another.
const LIFE_S: i32 = 3_600;

/// A role that this program may assume.
#[derive(Debug)]
pub struct Role {
    client: Client,
    arn: String,
}

impl Role {
    /// The endpoint of `access` is that of AWS STS.
    pub async fn new(arn: String, access: Access) -> Self {
        let endpoint = access.endpoint.clone();
        let mut config = config::Builder::from(&load(access).await);
        if let Some(url) = endpoint {
            config = config
                .endpoint_url(url)
                .use_fips(false)
                .use_dual_stack(false);
        }
        Self {
            client: Client::from_conf(config.build()),
            arn,
        }
    }

    /// Credentials for an hour, which allow what both the role and `policy` allow.
    pub async fn assume(&self, session: &str, policy: &str) -> Result<Credentials, CallError> {
        let request = self
            .client
            .assume_role()
            .role_arn(&self.arn)
            .role_session_name(session);
        let assumed = request
            .policy(policy)
            .duration_seconds(LIFE_S)
            .send()
            .await?;
        assumed
            .credentials
            .ok_or_else(|| CallError::transient("the response has no credentials"))
    }
}
