//! The SDK's shared configuration, and S3 clients: endpoint, region and credentials.

use std::{env, time::Duration};

use aws_config::{
    BehaviorVersion, Region, SdkConfig, environment::EnvironmentVariableRegionProvider,
    meta::region::RegionProviderChain, profile::ProfileFileRegionProvider, retry::RetryConfig,
    timeout::TimeoutConfig,
};
use aws_sdk_s3::{Client, config::Credentials};
use aws_types::service_config::ServiceConfigKey;

use crate::{network, retry_reporter::RetryReporter};

/// The default region, which S3-compatible services also assume.
const REGION: &str = "us-east-1";
/// Variables that name a service other than AWS's.
const ENDPOINTS: [&str; 2] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"];

/// A program's own S3 settings; all else is found as the AWS SDK does.
#[derive(Debug, Clone, Default)]
pub struct Access {
    /// URL of a service other than AWS's; buckets are then in the path.
    pub endpoint: Option<String>,
    /// The region of the buckets.
    pub region: Option<String>,
    /// Key and secret.
    pub credentials: Option<(String, String)>,
    /// The most tries of a request; 0 selects the SDK's default.
    pub attempts: u32,
    /// Timeout of each try, until the response's headers arrive; `None` waits for ever.
    pub attempt_timeout: Option<Duration>,
    /// A callback after each try with its transient error, or `None` on success. It runs in the task that awaits the
    /// request.
    pub on_try: Option<fn(Option<String>)>,
}

/// Builds an S3 client. Region and credentials come from the first of these that has them: `access`, the environment,
/// the profile (`~/.aws/config`), the instance's metadata.
pub async fn connect(access: Access) -> Client {
    let endpoint = access.endpoint.clone();
    let on_try = access.on_try;
    let shared = load(access).await;
    let is_foreign = endpoint.is_some() || configured_endpoint(&shared, "S3").is_some();
    let mut config = aws_sdk_s3::config::Builder::from(&shared).force_path_style(is_foreign);
    if let Some(on_try) = on_try {
        config = config.interceptor(RetryReporter(on_try));
    }
    if let Some(url) = endpoint {
        // The SDK refuses to combine an endpoint with these two settings, which are meant for the other services.
        config = config
            .endpoint_url(url)
            .use_fips(false)
            .use_dual_stack(false);
    }
    Client::from_conf(config.build())
}

fn named() -> Option<String> {
    ENDPOINTS.iter().find_map(|name| env::var(name).ok())
}

/// The endpoint that the environment or the profile sets for a service, which is named by its SDK id, such as `STS`.
pub fn configured_endpoint(shared: &SdkConfig, service_id: &str) -> Option<String> {
    let key = ServiceConfigKey::builder()
        .service_id(service_id)
        .env("AWS_ENDPOINT_URL")
        .profile("endpoint_url");
    let own = shared
        .service_config()
        .zip(key.build().ok())
        .and_then(|(services, key)| services.load_config(key));
    own.or_else(|| shared.endpoint_url().map(str::to_owned))
}

/// The shared configuration of AWS SDK clients: region, credentials and HTTP client.
pub async fn load(access: Access) -> SdkConfig {
    // The loader gives this HTTP client to every provider of its chains. A provider built separately would have none,
    // and could not reach the metadata service.
    let mut loader = aws_config::defaults(BehaviorVersion::v2026_01_12()).http_client(network());
    if access.attempts > 0 {
        loader = loader.retry_config(RetryConfig::standard().with_max_attempts(access.attempts));
    }
    if let Some(timeout) = access.attempt_timeout {
        loader = loader.timeout_config(
            TimeoutConfig::builder()
                .operation_attempt_timeout(timeout)
                .build(),
        );
    }
    if let Some(region) = access.region {
        loader = loader.region(Region::new(region));
    } else if access
        .endpoint
        .or_else(named)
        .is_some_and(|url| !url.contains(".amazonaws.com"))
    {
        // Outside AWS the region hardly matters, so the metadata service, which may be absent, isn't asked.
        let written = RegionProviderChain::first_try(EnvironmentVariableRegionProvider::new())
            .or_else(ProfileFileRegionProvider::new());
        loader = loader.region(written.region().await.unwrap_or(Region::new(REGION)));
    }
    if let Some((key, secret)) = access.credentials {
        loader = loader.credentials_provider(Credentials::new(key, secret, None, None, "millgrid"));
    }
    let shared = loader.load().await;
    match shared.region() {
        Some(_) => shared,
        None => shared.into_builder().region(Region::new(REGION)).build(),
    }
}

#[cfg(test)]
mod tests;
