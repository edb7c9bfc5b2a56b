//! People and CI, by the id token of a provider of identities that the grid trusts (OpenID Connect).

pub use coordinator_door::id_token::{Algorithm, Settings, Unusable, algorithm};

use super::proven::{Proven, Refused};

mod keys;

/// A provider, with its keys as they were last read.
#[derive(Debug)]
pub struct Provider {
    settings: Settings,
    keys: keys::Keys,
}

impl Provider {
    /// Validates the settings. The provider is not contacted until the first token arrives.
    pub fn new(settings: Settings) -> Result<Self, Unusable> {
        settings.check()?;
        let keys = keys::Keys::of(&settings.issuer)
            .map_err(|error| Unusable { field: "issuer", problem: error.to_string() })?;
        Ok(Self { settings, keys })
    }

    /// Who the token is about. `binding` is what the nonce of people's tokens has to be.
    pub async fn verify(&self, id_token: &str, binding: &str) -> Result<Proven, Refused> {
        let header = self.settings.read_header(id_token)?;
        let keys = self.keys.find(header.kid.as_deref(), header.alg).await?;
        self.settings.verify(id_token, &keys, binding)
    }
}

#[cfg(test)]
mod tests;
