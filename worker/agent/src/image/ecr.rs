//! Login to Amazon ECR with the worker's IAM role.
//!
//! *Invariant*: the role's token serves only the jobs and repositories that an [`EcrRule`] names, and so goes to no host that a
//! job has chosen. The token itself is valid for everything that the role may pull.

use std::time::Duration;

use millgrid_aws::CallError;
use millgrid_http::download::Origin;

use super::{
    ImageError,
    audience::{Audience, Requester},
};
use crate::recent::Recent;

/// A token is valid for 12 hours. It is replaced long before, so none expires during a pull.
const TOKEN_LIFE: Duration = Duration::from_secs(15 * 60);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);
const FORM: &str = "is not a repository; write `ACCOUNT.dkr.ecr.REGION.amazonaws.com/NAME`, where NAME may end in `*`";

/// One entry of `ecr_repositories`.
#[derive(Debug, Clone)]
pub struct EcrRule {
    host: String,
    origin: Origin,
    /// A repository's name, or the beginning of names followed by `*`.
    pattern: String,
    audience: Audience,
}

impl EcrRule {
    /// Parses `HOST/NAME[*][=queue:NAME|=owner:NAME]`. A host that isn't ECR's, such as a proxy in front of it, has to be
    /// among `listed`: a typo must not send the token to a stranger.
    pub fn parse(text: &str, listed: &[Origin]) -> Result<Self, &'static str> {
        let (repository, audience) = Audience::split_off(text)?;
        let (host, pattern) = repository.split_once('/').ok_or(FORM)?;
        let is_allowed = |byte: u8| {
            byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"._-/".contains(&byte)
        };
        let name = pattern.strip_suffix('*').unwrap_or(pattern);
        if pattern.is_empty()
            || name.starts_with('/')
            || pattern.ends_with('/')
            || !name.bytes().all(is_allowed)
        {
            return Err(FORM);
        }
        let urls = ["https", "http"].map(|scheme| format!("{scheme}://{host}"));
        let host = host.to_ascii_lowercase();
        if region_of(&host).is_none()
            && !listed
                .iter()
                .any(|origin| urls.iter().any(|url| origin.covers(url)))
        {
            return Err(
                "has a host that is neither `ACCOUNT.dkr.ecr.REGION.amazonaws.com` nor in `image_registries`",
            );
        }
        Ok(Self {
            host,
            origin: Origin::parse(&urls[0]).ok_or(FORM)?,
            pattern: pattern.to_owned(),
            audience,
        })
    }

    /// The rule's registry.
    pub fn origin(&self) -> Origin {
        self.origin.clone()
    }

    fn allows(&self, host: &str, name: &str, requester: Requester<'_>) -> bool {
        let is_named = self
            .pattern
            .strip_suffix('*')
            .map_or(name == self.pattern, |prefix| name.starts_with(prefix));
        self.audience.includes(requester) && is_named && host == self.host
    }
}

/// The rules, and the role's current tokens by region.
pub struct Ecr {
    rules: Vec<EcrRule>,
    /// The region for a host whose name has none.
    region: Option<String>,
    tokens: Recent<Option<String>, CallError>,
}

impl Ecr {
    pub fn new(rules: Vec<EcrRule>, region: Option<String>) -> Self {
        Self {
            rules,
            region,
            tokens: Recent::new(TOKEN_LIFE),
        }
    }

    /// Whether this job may pull from this repository with the worker's role.
    pub fn allows(&self, host: &str, name: &str, requester: Requester<'_>) -> bool {
        self.rules
            .iter()
            .any(|rule| rule.allows(host, name, requester))
    }

    /// The value of `Authorization` for a registry.
    pub async fn authorization(&self, host: &str) -> Result<String, ImageError> {
        let region = region_of(host).or(self.region.as_deref());
        let token = self
            .tokens
            .get(region.unwrap_or_default(), Box::pin(token(region)))
            .await
            .map_err(ImageError::Ecr)?;
        Ok(format!("Basic {}", token.ok_or(ImageError::RoleDenied)?))
    }
}

/// A new token, which is `USER:PASSWORD` in base64.
#[cfg(feature = "aws")]
async fn token(region: Option<&str>) -> Result<Option<String>, CallError> {
    let region = region.map(str::to_owned);
    let access = millgrid_aws::Access {
        region,
        attempts: 2,
        attempt_timeout: Some(ATTEMPT_TIMEOUT),
        ..Default::default()
    };
    let answer = aws_sdk_ecr::Client::new(&millgrid_aws::load(access).await)
        .get_authorization_token()
        .send()
        .await?;
    Ok(answer
        .authorization_data
        .into_iter()
        .flatten()
        .find_map(|data| data.authorization_token))
}

#[cfg(not(feature = "aws"))]
async fn token(_region: Option<&str>) -> Result<Option<String>, CallError> {
    Err(CallError::not_built())
}

/// The region of a private ECR registry, also of a FIPS or dual-stack one; `None` for any other host.
pub fn region_of(host: &str) -> Option<&str> {
    let (account, rest) = host.split_once('.')?;
    let services = ["dkr.ecr.", "dkr.ecr-fips.", "dkr-ecr.", "dkr-ecr-fips."];
    let (region, domain) = services
        .iter()
        .find_map(|service| rest.strip_prefix(service))?
        .split_once('.')?;
    let is_aws = matches!(domain, "on.aws" | "on.amazonwebservices.com.cn")
        || millgrid_aws::caller::host_of("ecr", region)? == format!("ecr.{region}.{domain}");
    (is_aws && account.len() == 12 && account.bytes().all(|byte| byte.is_ascii_digit()))
        .then_some(region)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const HOST: &str = "123456789012.dkr.ecr.eu-west-1.amazonaws.com";

    #[test]
    fn the_role_serves_only_the_listed_repositories_and_jobs() {
        let rules = [
            "base",
            "shared/*",
            "vision/*=queue:vision",
            "ann/*=owner:oidc:sso/ann",
            "old=queue:default",
        ];
        let ecr = Ecr::new(
            rules
                .map(|rule| EcrRule::parse(&format!("{HOST}/{rule}"), &[]).unwrap())
                .into(),
            None,
        );
        for (name, owner, queue, expected) in [
            ("base", "bob", "", true),
            ("base2", "bob", "", false),
            ("shared/a/b", "bob", "", true),
            ("vision/a", "bob", "vision", true),
            ("vision/a", "vision", "", false),
            ("ann/a", "oidc:sso/ann", "vision", true),
            ("ann/a", "oidc:sso/anna", "", false),
            ("old", "bob", "", true),
        ] {
            assert_eq!(
                ecr.allows(HOST, name, Requester { owner, queue }),
                expected,
                "{name} {owner} {queue}"
            );
        }
        assert!(!ecr.allows(
            &HOST.replace("123", "321"),
            "base",
            Requester {
                owner: "bob",
                queue: ""
            }
        ));
    }

    #[test]
    fn a_rule_names_a_registry_of_ecr() {
        for (host, region) in [
            (HOST, Some("eu-west-1")),
            (
                "123456789012.dkr.ecr-fips.us-east-1.amazonaws.com",
                Some("us-east-1"),
            ),
            ("123456789012.dkr-ecr.us-east-1.on.aws", Some("us-east-1")),
            (
                "123456789012.dkr.ecr.cn-north-1.amazonaws.com.cn",
                Some("cn-north-1"),
            ),
            ("123456789012.dkr.ecr.eu-west-1.amazonaws.com.example", None),
            ("docker.io", None),
        ] {
            assert_eq!(region_of(host), region, "{host}");
            assert_eq!(
                EcrRule::parse(&format!("{host}/*"), &[]).is_ok(),
                region.is_some(),
                "{host}"
            );
        }
        for rest in [
            "",
            "/",
            "/a/",
            "/a*b",
            "/A",
            "/a:v1",
            "/a=vision",
            "/a=queue:",
        ] {
            assert!(
                EcrRule::parse(&format!("{HOST}{rest}"), &[]).is_err(),
                "{rest}"
            );
        }
    }
}
