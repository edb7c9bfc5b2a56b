//! A signed request to AWS STS that asks who signed it. The holder of such a request can have AWS answer it, and do
//! nothing else.

use std::time::SystemTime;

use aws_config::SdkConfig;
use aws_sdk_s3::config::{Credentials, ProvideCredentials};
use aws_sdk_sts::config::endpoint::{DefaultResolver, Params, ResolveEndpoint};
use aws_sigv4::{
    http_request::{SignableBody, SignableRequest, SigningError, SigningSettings, sign},
    sign::v4,
};
use futures::FutureExt;

use crate::client::{Access, configured_endpoint, load};

/// The body of the request, which is a `POST` to `/`.
pub const BODY: &str = "Action=GetCallerIdentity&Version=2011-06-15";
/// The content type of the body.
pub const CONTENT_TYPE: &str = "application/x-www-form-urlencoded";
/// The header that says for whom and for what the request was signed. AWS reads nothing in it.
pub const BINDING: &str = "x-millgrid-binding";

/// The parts of a signed request that only its signer can supply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallerProof {
    /// `X-Amz-Date`: 20261220T120000Z. AWS takes the request for a few minutes from then on.
    pub date: String,
    /// `Authorization`: algorithm, credential scope, signed headers, signature.
    pub authorization: String,
    /// `X-Amz-Security-Token`; empty with credentials that have none.
    pub session_token: String,
    /// The `Host` that was signed; empty for the region's standard host.
    pub host: String,
}

/// Where this machine's AWS configuration says that STS is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StsEndpoint {
    /// The host of [`sts_host`].
    Standard,
    /// The host of a FIPS or dual-stack endpoint.
    Variant(String),
    /// A URL from the environment or the profile.
    Configured(String),
}

/// The failure to make a proof.
#[derive(Debug, thiserror::Error)]
pub enum CallerProofError {
    /// The region's name can't be part of a host name.
    #[error(
        "`{region}` isn't an AWS region; correct it in the configuration of the grid's coordinators"
    )]
    Region {
        /// The region as it was given.
        region: String,
    },
    /// No source in the AWS SDK's chain has credentials.
    #[error(
        "no AWS credentials: {problem}; on EC2, give the machine an instance profile; elsewhere, set AWS_PROFILE and \
         sign in with `aws login` or `aws sso login`"
    )]
    Credentials {
        /// The last source's error.
        problem: String,
    },
    /// A header can't hold the session's token or the binding.
    #[error("the request to AWS can't be signed; get new AWS credentials")]
    Unsigned(#[from] SigningError),
}

/// Whether a text has the form of a region's name, and so can be part of a host name.
pub fn is_region(text: &str) -> bool {
    let letters = text
        .bytes()
        .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    letters && (1..=32).contains(&text.len()) && !text.starts_with('-') && !text.ends_with('-')
}

/// The standard host name of AWS STS in a region; `None` if the region's name is malformed.
pub fn sts_host(region: &str) -> Option<String> {
    resolve_host(region, false, false)
}

/// The STS endpoint that the AWS SDK would use for a region; `None` if the region has none with the configured settings.
pub async fn sts_endpoint(region: &str) -> Option<StsEndpoint> {
    let shared = load(Access {
        region: Some(region.to_owned()),
        ..Access::default()
    })
    .await;
    if let Some(url) = configured_endpoint(&shared, "STS") {
        return Some(StsEndpoint::Configured(url));
    }
    match (
        shared.use_fips().unwrap_or_default(),
        shared.use_dual_stack().unwrap_or_default(),
    ) {
        (false, false) => Some(StsEndpoint::Standard),
        (fips, dual_stack) => resolve_host(region, fips, dual_stack).map(StsEndpoint::Variant),
    }
}

fn resolve_host(region: &str, fips: bool, dual_stack: bool) -> Option<String> {
    let region = Some(region).filter(|region| is_region(region))?;
    let params = Params::builder()
        .region(region)
        .use_fips(fips)
        .use_dual_stack(dual_stack)
        .build()
        .ok()?;
    let resolver = DefaultResolver::new();
    // The resolver evaluates rules that are built in, so its future is always ready.
    let endpoint = ResolveEndpoint::resolve_endpoint(&resolver, &params)
        .now_or_never()?
        .ok()?;
    endpoint.url().strip_prefix("https://").map(str::to_owned)
}

/// `SERVICE.REGION.DOMAIN`, with the domain of the region's partition; `None` if the region's name is malformed.
pub fn host_of(service: &str, region: &str) -> Option<String> {
    Some(format!(
        "{service}.{}",
        sts_host(region)?.strip_prefix("sts.")?
    ))
}

/// Makes a proof of this program's AWS identity that is valid only for `binding`. The credentials come from the first
/// of these that has any: the environment, the profile (`~/.aws/config`), the instance's metadata. `host` is the
/// STS host that the verifier uses; empty for the standard one.
pub async fn prove_caller(
    region: &str,
    host: &str,
    binding: &str,
) -> Result<CallerProof, CallerProofError> {
    let shared = load(Access {
        region: Some(region.to_owned()),
        ..Access::default()
    })
    .await;
    sign_caller(
        credentials_of(&shared).await?,
        region,
        host,
        binding,
        SystemTime::now(),
    )
}

/// Resolves this program's AWS credentials.
pub async fn credentials_of(shared: &SdkConfig) -> Result<Credentials, CallerProofError> {
    let Some(provider) = shared.credentials_provider() else {
        return Err(CallerProofError::Credentials {
            problem: "none are configured".to_owned(),
        });
    };
    provider
        .provide_credentials()
        .await
        .map_err(|error| CallerProofError::Credentials {
            problem: crate::root_cause(&error),
        })
}

/// Like [`prove_caller`], with given credentials and time.
pub fn sign_caller(
    credentials: Credentials,
    region: &str,
    host: &str,
    binding: &str,
    now: SystemTime,
) -> Result<CallerProof, CallerProofError> {
    let standard = sts_host(region).ok_or_else(|| CallerProofError::Region {
        region: region.to_owned(),
    })?;
    let url = format!(
        "https://{}/",
        if host.is_empty() { &standard } else { host }
    );
    let headers = [("content-type", CONTENT_TYPE), (BINDING, binding)];
    let request = SignableRequest::new(
        "POST",
        &url,
        headers.into_iter(),
        SignableBody::Bytes(BODY.as_bytes()),
    )?;
    let identity = credentials.into();
    let parameters = v4::SigningParams::builder()
        .identity(&identity)
        .region(region)
        .name("sts")
        .time(now)
        .settings(SigningSettings::default())
        .build()
        .expect("every parameter is given");
    let (signed, _) = sign(request, &parameters.into())?.into_parts();
    let header = |name: &str| {
        signed
            .headers()
            .find(|(header, _)| *header == name)
            .map(|(_, value)| value.to_owned())
            .unwrap_or_default()
    };
    Ok(CallerProof {
        date: header("x-amz-date"),
        authorization: header("authorization"),
        session_token: header("x-amz-security-token"),
        host: host.to_owned(),
    })
}

#[cfg(test)]
mod tests;
