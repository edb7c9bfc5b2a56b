//! Authentication of people and CI by the id tokens of trusted OpenID Connect providers.

use coordinator_auth::id_token::claimed_issuer;
pub use coordinator_auth::id_token::{Algorithm, Settings, SettingsError, algorithm};
use proto::v1::IdentityProvider;

use super::proven::{ProofError, Proven, refused};
use crate::config::Secret;

mod keys;

/// One provider of the configuration.
#[derive(Debug, Clone)]
pub struct Trusted {
    /// The rules for its tokens.
    pub settings: Settings,
    /// The secret that `millgrid login` sends to the provider; empty if there is none.
    pub client_secret: Secret<String>,
    /// The ports at which `millgrid login` may listen for the redirect; empty: any.
    pub redirect_ports: Vec<u16>,
    /// Whether its groups are called `ALIAS/NAME`, so that it can't claim the roles of another provider's groups.
    pub prefixes_groups: bool,
}

/// All providers of a grid, the default one first.
#[derive(Debug)]
pub struct Providers(Vec<(Trusted, Provider)>);

impl Providers {
    /// `None` if no provider is configured.
    ///
    /// # Panics
    ///
    /// If [`Provider::new`] refuses the settings of one.
    pub fn new(trusted: &[Trusted]) -> Option<Self> {
        let provider =
            |one: &Trusted| Provider::new(one.settings.clone()).expect("the settings are checked");
        (!trusted.is_empty()).then(|| {
            Self(
                trusted
                    .iter()
                    .map(|one| (one.clone(), provider(one)))
                    .collect(),
            )
        })
    }

    /// The providers at which people can sign in.
    pub fn for_people(&self) -> Vec<IdentityProvider> {
        let describe = |Trusted {
                            settings,
                            client_secret,
                            redirect_ports,
                            ..
                        }: &Trusted| IdentityProvider {
            alias: settings.alias.clone(),
            issuer: settings.issuer.clone(),
            client_id: settings.client_id.clone(),
            client_secret: client_secret.0.clone(),
            redirect_ports: redirect_ports.iter().copied().map(u32::from).collect(),
        };
        self.0
            .iter()
            .map(|(trusted, _)| describe(trusted))
            .filter(|one| !one.client_id.is_empty())
            .collect()
    }

    /// The issuer and client id for clients that know only one provider.
    pub fn default_login(&self) -> (String, String) {
        let with_client = self
            .0
            .iter()
            .find(|(trusted, _)| !trusted.settings.client_id.is_empty());
        let settings = &with_client.unwrap_or(&self.0[0]).0.settings;
        (settings.issuer.clone(), settings.client_id.clone())
    }

    /// The identity that the token establishes, by the keys and rules of the provider that it names as its issuer.
    pub async fn verify(&self, id_token: &str, binding: &str) -> Result<Proven, ProofError> {
        let (trusted, provider) = match claimed_issuer(id_token) {
            Some(issuer) => self
                .0
                .iter()
                .find(|(trusted, _)| trusted.settings.issuer == issuer)
                .ok_or_else(|| {
                    let all: Vec<String> = self
                        .0
                        .iter()
                        .map(|(one, _)| format!("`{}`", one.settings.issuer))
                        .collect();
                    let message = format!(
                        "the id token was issued by `{:.200}`",
                        issuer.escape_default().to_string()
                    );
                    refused(message, format!("the grid trusts {}", all.join(", ")))
                })?,
            // Any provider says what is wrong with a token that can't be read.
            None => &self.0[0],
        };
        let mut proven = provider.verify(id_token, binding).await?;
        if trusted.prefixes_groups {
            proven
                .groups
                .iter_mut()
                .for_each(|group| *group = format!("{}/{group}", trusted.settings.alias));
        }
        Ok(proven)
    }
}

/// A provider, with its keys as they were last read.
#[derive(Debug)]
pub struct Provider {
    settings: Settings,
    keys: keys::Keys,
}

impl Provider {
    /// Validates the settings. The provider is not contacted until the first token arrives.
    pub fn new(settings: Settings) -> Result<Self, SettingsError> {
        settings.check()?;
        let keys = keys::Keys::of(&settings.issuer).map_err(|error| SettingsError {
            field: "issuer",
            problem: error.to_string(),
        })?;
        Ok(Self { settings, keys })
    }

    /// The identity that the token establishes. `binding` is the nonce that a person's token must have.
    pub async fn verify(&self, id_token: &str, binding: &str) -> Result<Proven, ProofError> {
        let header = self.settings.read_header(id_token)?;
        let keys = self.keys.find(header.kid.as_deref(), header.alg).await?;
        self.settings.verify(id_token, &keys, binding)
    }
}

#[cfg(test)]
mod tests;
