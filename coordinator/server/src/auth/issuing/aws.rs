//! Authentication by AWS: the caller signs a `GetCallerIdentity` request, and the coordinator sends it to AWS STS.
//!
//! *Invariants*: host, method, path, body and headers of the request are the coordinator's own. Of what a caller sends,
//! only a date, the id of a key, a signature and a session token go out, each of known letters and length; whatever
//! else they signed, AWS finds the signature to be wrong. The binding is among the headers signed, so that a proof is
//! good for one grid and one key.

mod callers;
mod service;
mod used_signatures;

use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

pub use crate::config::keys::AwsRole;
use coordinator_auth::signed::Signed;
use hyper::Uri;
use millgrid_aws::caller::{StsEndpoint, sts_endpoint};
use proto::{internal::Grant, v1::issue_certificate_request::AwsProof};
use tokio::sync::OnceCell;

use self::{
    callers::Callers,
    service::{Caller, Service},
    used_signatures::UsedSignatures,
};
use super::proven::{ProofError, Proven, refused};
use crate::declared_pools::DeclaredPools;

/// Timeout of a request to AWS STS, including name lookup and connecting.
const STS_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings for admitting callers by their AWS identity.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The region of the STS endpoint. Callers sign for this region.
    pub region: String,
    /// URL in place of AWS's, for tests and VPC endpoints.
    pub endpoint: Option<String>,
    /// The IAM roles whose instances are admitted as workers.
    pub roles: Vec<AwsRole>,
    /// Accounts whose other roles and users are clients, 12 digits each.
    pub accounts: Vec<String>,
}

/// An error in [`Settings`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// The region's name is malformed.
    #[error("`{0}` isn't an AWS region; write one like `eu-central-1`")]
    Region(String),
    /// The endpoint has a path or is insecure; without TLS an attacker on the network could forge any identity.
    #[error(
        "`{0}` is not a valid STS endpoint; write a URL that begins with `https://` and has no path"
    )]
    Endpoint(String),
    /// The ARN is not that of a role.
    #[error(
        "`{0}` isn't the ARN of a role; write one like `arn:aws:iam::123456789012:role/worker`"
    )]
    Role(String),
    /// AWS STS leaves the path out when it names a caller's role. Nothing is lost: an account has one role of a name,
    /// whatever its path and case (docs.aws.amazon.com/IAM/latest/APIReference/API_CreateRole.html, `RoleName`).
    #[error(
        "`{0}` is the role of another pool, too, or differs from its role in path or case alone; leave one out"
    )]
    SameRole(String),
    /// The account id is not 12 digits.
    #[error("`{0}` isn't an AWS account; write its 12 digits")]
    Account(String),
}

impl Settings {
    /// Checks that [`Sts::new`] accepts these settings.
    pub fn check(&self) -> Result<(), SettingsError> {
        self.place()?;
        Callers::new(self).map(drop)
    }

    /// Whether some role gives workers this grant's pool and all of its labels.
    pub fn gives(&self, grant: &Grant) -> bool {
        self.roles.iter().any(|role| {
            role.pool == grant.pool
                && grant
                    .labels
                    .iter()
                    .all(|(name, value)| role.labels.get(name) == Some(value))
        })
    }

    /// The host that callers sign for, and the URL that is asked.
    fn place(&self) -> Result<(String, Uri), SettingsError> {
        let host = millgrid_aws::caller::sts_host(&self.region)
            .ok_or_else(|| SettingsError::Region(self.region.clone()))?;
        let url = self
            .endpoint
            .clone()
            .unwrap_or_else(|| format!("https://{host}"));
        Ok((host, checked(url)?))
    }
}

fn checked(url: String) -> Result<Uri, SettingsError> {
    match url.parse::<Uri>() {
        Ok(uri) if is_safe(&uri) && uri.path() == "/" && uri.query().is_none() => Ok(uri),
        _ => Err(SettingsError::Endpoint(url)),
    }
}

/// Whether the endpoint is safe from impersonation: HTTPS, or HTTP on loopback.
fn is_safe(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default();
    let is_loopback = |address: IpAddr| address.is_loopback();
    let on_this_machine =
        host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(is_loopback);
    match uri.scheme_str() {
        Some("https") => !host.is_empty(),
        Some("http") => on_this_machine,
        _ => false,
    }
}

/// Verifies callers' identities with AWS STS.
pub struct Sts {
    region: String,
    callers: Callers,
    declared: Option<Arc<DeclaredPools>>,
    /// The region's standard host, and the URL that is asked unless the AWS configuration names another.
    standard: (String, Uri),
    has_endpoint: bool,
    service: OnceCell<Result<Service, SettingsError>>,
    used: UsedSignatures,
}

impl Sts {
    /// Creates the verifier. It connects only when a proof is checked.
    ///
    /// # Panics
    ///
    /// If [`Settings::check`] refuses the settings.
    pub fn new(settings: Settings) -> Self {
        let standard = settings.place().expect("the settings are checked");
        let callers = Callers::new(&settings).expect("the settings are checked");
        let has_endpoint = settings.endpoint.is_some();
        Self {
            region: settings.region,
            callers,
            declared: None,
            standard,
            has_endpoint,
            service: OnceCell::new(),
            used: UsedSignatures::default(),
        }
    }

    /// The host that callers should sign for if it is a FIPS or dual-stack one; otherwise empty.
    pub async fn variant_host(&self) -> String {
        self.service()
            .await
            .map(|service| service.variant_host().to_owned())
            .unwrap_or_default()
    }

    async fn service(&self) -> Result<&Service, ProofError> {
        let service = self.service.get_or_init(|| self.find_service()).await;
        service.as_ref().map_err(|unusable| {
            refused(
                unusable.to_string(),
                "correct the coordinators' AWS configuration",
            )
        })
    }

    /// `aws_sts_endpoint` takes precedence over the standard AWS configuration.
    async fn find_service(&self) -> Result<Service, SettingsError> {
        let (host, uri) = self.standard.clone();
        let endpoint = if self.has_endpoint {
            Some(StsEndpoint::Standard)
        } else {
            sts_endpoint(&self.region).await
        };
        Ok(
            match endpoint.ok_or_else(|| SettingsError::Region(self.region.clone()))? {
                StsEndpoint::Standard => Service::new(host, uri, STS_TIMEOUT),
                StsEndpoint::Configured(url) => Service::new(host, checked(url)?, STS_TIMEOUT),
                StsEndpoint::Variant(variant) => {
                    Service::new(host, checked(format!("https://{variant}"))?, STS_TIMEOUT)
                        .with_variant(variant)
                }
            },
        )
    }

    /// Admits the workers of declared pools too.
    pub(crate) fn following(self, declared: Option<Arc<DeclaredPools>>) -> Self {
        Self { declared, ..self }
    }

    async fn identify(&self, caller: &Caller) -> Result<Proven, ProofError> {
        let Some(declared) = &self.declared else {
            return self.callers.find(caller);
        };
        let known = || {
            self.callers
                .with_roles(declared.roles().unwrap_or_default())
        };
        // A worker of a new pool would otherwise get a client's certificate, and keep it.
        if known().is_unknown_instance(caller) {
            declared.catch_up().await;
            if declared.roles().is_none() {
                let refusal = refused(
                    "this coordinator can't read `declared_pools` yet",
                    "its log says why",
                );
                return Err(ProofError {
                    passing: true,
                    ..refusal
                });
            }
        }
        known().find(caller)
    }

    /// The identity that `proof` establishes. The proof must be signed for `binding`, which is hexadecimal.
    pub async fn verify(&self, proof: &AwsProof, binding: &str) -> Result<Proven, ProofError> {
        let signed = Signed::read(proof, &self.region, SystemTime::now())?;
        let caller = self
            .service()
            .await?
            .who_signed(&signed, &proof.host, binding)
            .await?;
        let proven = self.identify(&caller).await?;
        // AWS already enforces this, since the binding is signed; a substitute endpoint may be less strict.
        if !self
            .used
            .claim(&signed.signature, binding, SystemTime::now())
        {
            return Err(refused(
                "the AWS proof was used for another key",
                "sign a new one for each key",
            ));
        }
        Ok(proven)
    }
}

#[cfg(test)]
mod tests;
