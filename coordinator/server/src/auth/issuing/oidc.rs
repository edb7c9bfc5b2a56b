//! Authentication of people and CI by the id tokens of a trusted OpenID Connect provider.

pub use coordinator_auth::id_token::{Algorithm, Settings, Unusable, algorithm};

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

    /// The identity that the token establishes. `binding` is the nonce that a person's token must have.
    pub async fn verify(&self, id_token: &str, binding: &str) -> Result<Proven, Refused> {
        let header = self.settings.read_header(id_token)?;
        let keys = self.keys.find(header.kid.as_deref(), header.alg).await?;
        self.settings.verify(id_token, &keys, binding)
    }
}

#[cfg(test)]
mod tests;
