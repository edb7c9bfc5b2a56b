//! A signed request to AWS STS that asks who signed it. The holder of such a request can have AWS answer it, and do
//! nothing else.

use std::time::SystemTime;

use aws_config::SdkConfig;
use aws_sdk_s3::config::{Credentials, ProvideCredentials};
use aws_sigv4::{
    http_request::{SignableBody, SignableRequest, SigningError, SigningSettings, sign},
    sign::v4,
};

use crate::client::{Access, load};

/// The body of the request, which is a `POST` to `/`.
pub const BODY: &str = "Action=GetCallerIdentity&Version=2011-06-15";
/// The content type of the body.
pub const CONTENT_TYPE: &str = "application/x-www-form-urlencoded";
/// The header that says for whom and for what the request was signed. AWS reads nothing in it.
pub const BINDING: &str = "x-millgrid-binding";

/// Domains of AWS other than `amazonaws.com`, by how the names of their regions begin; as the AWS SDK has them.
const DOMAINS: [(&str, &str); 6] = [
    ("cn-", "amazonaws.com.cn"),
    ("eusc-", "amazonaws.eu"),
    ("us-iso-", "c2s.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov"),
    ("eu-isoe-", "cloud.adc-e.uk"),
    ("us-isof-", "csp.hci.ic.gov"),
];

/// The parts of a signed request that only its signer can supply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallerProof {
    /// `X-Amz-Date`: 20261220T120000Z. AWS takes the request for a few minutes from then on.
    pub date: String,
    /// `Authorization`: algorithm, credential scope, signed headers, signature.
    pub authorization: String,
    /// `X-Amz-Security-Token`; empty with credentials that have none.
    pub session_token: String,
}

/// The failure to make a proof.
#[derive(Debug, thiserror::Error)]
pub enum NotProven {
    /// The region's name can't be part of a host name.
    #[error("`{region}` isn't an AWS region; correct it in the configuration of the grid's coordinators")]
    Region {
        /// The region as it was given.
        region: String,
    },
    /// No source in the AWS SDK's chain has credentials.
    #[error(
        "no AWS credentials: {problem}; on EC2, give the machine an instance profile; elsewhere, set AWS_PROFILE, or \
         export those of a login with `eval \"$(aws configure export-credentials --format env)\"`"
    )]
    Credentials {
        /// The last source's error.
        problem: String,
    },
    /// A header can't hold the session's token or the binding.
    #[error("the request to AWS can't be signed; get new AWS credentials")]
    Unsigned(#[from] SigningError),
}

/// The host name of AWS STS in a region; `None` if the region's name is malformed.
pub fn sts_host(region: &str) -> Option<String> {
    host_of("sts", region)
}

/// The host name of an AWS service in a region; `None` if the region's name is malformed.
pub fn host_of(service: &str, region: &str) -> Option<String> {
    let letters = region.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    if !letters || !(1..=32).contains(&region.len()) || region.starts_with('-') || region.ends_with('-') {
        return None;
    }
    let domain = DOMAINS.iter().find(|(beginning, _)| region.starts_with(beginning));
    Some(format!("{service}.{region}.{}", domain.map_or("amazonaws.com", |(_, domain)| domain)))
}

/// Makes a proof of this program's AWS identity that is valid only for `binding`. The credentials come from the first
/// of these that has any: the environment, the profile (`~/.aws/config`), the instance's metadata.
pub async fn prove_caller(region: &str, binding: &str) -> Result<CallerProof, NotProven> {
    let shared = load(Access { region: Some(region.to_owned()), ..Access::default() }).await;
    sign_caller(credentials_of(&shared).await?, region, binding, SystemTime::now())
}

/// Resolves this program's AWS credentials.
pub(crate) async fn credentials_of(shared: &SdkConfig) -> Result<Credentials, NotProven> {
    let Some(provider) = shared.credentials_provider() else {
        return Err(NotProven::Credentials { problem: "none are configured".to_owned() });
    };
    provider.provide_credentials().await.map_err(|error| NotProven::Credentials { problem: crate::root_cause(&error) })
}

/// Like [`prove_caller`], with given credentials and time.
pub fn sign_caller(
    credentials: Credentials,
    region: &str,
    binding: &str,
    now: SystemTime,
) -> Result<CallerProof, NotProven> {
    let host = sts_host(region).ok_or_else(|| NotProven::Region { region: region.to_owned() })?;
    let headers = [("content-type", CONTENT_TYPE), (BINDING, binding)];
    let signed = signature(credentials, ("sts", region), &format!("https://{host}/"), &headers, BODY, now)?;
    let header = |name: &str| {
        let value = signed.iter().find(|(header, _)| header == name).map(|(_, value)| value.clone());
        value.unwrap_or_default()
    };
    Ok(CallerProof {
        date: header("x-amz-date"),
        authorization: header("authorization"),
        session_token: header("x-amz-security-token"),
    })
}

/// The Signature Version 4 headers for a `POST` to a service in a region.
pub(crate) fn signature(
    credentials: Credentials,
    (service, region): (&str, &str),
    url: &str,
    headers: &[(&str, &str)],
    body: &str,
    now: SystemTime,
) -> Result<Vec<(String, String)>, SigningError> {
    let body = SignableBody::Bytes(body.as_bytes());
    let request = SignableRequest::new("POST", url, headers.iter().copied(), body)?;
    let identity = credentials.into();
    let parameters = v4::SigningParams::builder()
        .identity(&identity)
        .region(region)
        .name(service)
        .time(now)
        .settings(SigningSettings::default())
        .build()
        .expect("every parameter is given");
    let (signed, _) = sign(request, &parameters.into())?.into_parts();
    Ok(signed.headers().map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
}

#[cfg(test)]
mod tests;
