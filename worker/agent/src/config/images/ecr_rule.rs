//! The repositories that the operator lists in `ecr_repositories`.

use millgrid_http::download::Origin;

use crate::config::images::audience::{Audience, Requester};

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

    /// Whether this job may pull from this repository.
    pub fn allows(&self, host: &str, name: &str, requester: Requester<'_>) -> bool {
        let is_named = self
            .pattern
            .strip_suffix('*')
            .map_or(name == self.pattern, |prefix| name.starts_with(prefix));
        self.audience.includes(requester) && is_named && host == self.host
    }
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
