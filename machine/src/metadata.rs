//! A client of the instance metadata service, version 2
//! (docs.aws.amazon.com/AWSEC2/latest/UserGuide/instancedata-data-categories.html).
//!
//! `AWS_EC2_METADATA_SERVICE_ENDPOINT` overrides the service's address. The client is AWS's own: it gets a token first,
//! and waits 10 s for an answer, with four tries.

use aws_config::{
    imds::client::{Client, error::ImdsError},
    provider_config::ProviderConfig,
};

const META_DATA: &str = "/latest/meta-data/";
const USER_DATA: &str = "/latest/user-data";
const NOT_FOUND: u16 = 404;

/// The service.
#[derive(Debug, Clone)]
pub struct Metadata {
    client: Client,
}

/// The identity and the placement of an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstanceIdentity {
    /// The instance's id, `i-...`.
    pub instance: String,
    /// The instance type, e.g. `c7g.4xlarge`.
    pub instance_type: String,
    /// The instance's availability zone.
    pub zone: String,
    /// The instance's region.
    pub region: String,
    /// The purchase option: `spot` or `on-demand`.
    pub lifecycle: String,
    /// The instance's private IPv4 address.
    pub address: String,
}

/// The reason why an item of metadata is unavailable.
#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    /// No answer, or a refusal.
    #[error(
        "the instance metadata service didn't return `{path}`: {why}; it must be enabled for this instance, and this \
         program has to run on it, not in a container"
    )]
    Failed {
        /// The requested metadata path.
        path: String,
        /// The client's error.
        why: String,
    },
    /// An item that every instance has is missing.
    #[error("the instance metadata service has no `{path}`; this program runs only on EC2")]
    Missing {
        /// The requested metadata path.
        path: String,
    },
}

impl Metadata {
    /// The service of this machine. Nothing is asked yet.
    pub fn new() -> Self {
        let config = ProviderConfig::without_region().with_http_client(millgrid_aws::network());
        Self {
            client: Client::builder().configure(&config).build(),
        }
    }

    /// Reads this instance's identity and placement.
    pub async fn facts(&self) -> Result<InstanceIdentity, MetadataError> {
        Ok(InstanceIdentity {
            instance: self.get("instance-id").await?,
            instance_type: self.get("instance-type").await?,
            zone: self.get("placement/availability-zone").await?,
            region: self.get("placement/region").await?,
            lifecycle: self.get("instance-life-cycle").await?,
            address: self.get("local-ipv4").await?,
        })
    }

    /// The instance's user data; empty if there is none.
    pub async fn user_data(&self) -> Result<String, MetadataError> {
        Ok(self.ask(USER_DATA).await?.unwrap_or_default())
    }

    /// Reads one item of metadata, which may be absent.
    pub async fn find(&self, name: &str) -> Result<Option<String>, MetadataError> {
        self.ask(&format!("{META_DATA}{name}")).await
    }

    async fn get(&self, name: &str) -> Result<String, MetadataError> {
        self.find(name)
            .await?
            .ok_or_else(|| MetadataError::Missing {
                path: name.to_owned(),
            })
    }

    async fn ask(&self, path: &str) -> Result<Option<String>, MetadataError> {
        match self.client.get(path).await {
            Ok(answer) => Ok(Some(answer.into())),
            Err(ImdsError::ErrorResponse(answer))
                if answer.response().status().as_u16() == NOT_FOUND =>
            {
                Ok(None)
            }
            Err(error) => Err(MetadataError::Failed {
                path: path.to_owned(),
                why: millgrid_aws::root_cause(&error),
            }),
        }
    }
}
