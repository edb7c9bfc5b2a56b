//! Id tokens of OpenID Connect, checked against the keys of their provider.
//!
//! Two kinds of tokens are accepted. A *person's* token is issued to this grid's client, and its `nonce` names the key
//! to be certified, so a stolen token is useless. A *CI* token has no nonce, since CI systems don't let jobs choose
//! one; it must have this grid's audience, and admits any holder until it expires.
//!
//! *Invariant*: a token issued for another audience is never accepted, whatever its subject.

use std::str::FromStr;

pub use jsonwebtoken::Algorithm;
use jsonwebtoken::{
    DecodingKey, Header, Validation, dangerous::insecure_decode_claims, decode, decode_header,
    errors::ErrorKind, get_current_timestamp,
};
use serde::Deserialize;

use crate::proven::{ProofError, Proven, refused};

mod claims;
mod signature;

/// The largest id token that is read. Tokens with many groups have a few thousand bytes.
pub const MAX_TOKEN_BYTES: usize = 16 << 10;

/// The allowed clock skew, in seconds.
const SKEW_S: u64 = 60;

/// The settings for an OpenID Connect provider.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The provider's short name, a prefix of its users' names: lower case letters, digits and `-`.
    pub alias: String,
    /// The issuer, exactly as in the `iss` claim.
    pub issuer: String,
    /// The OAuth client id that the command line logs in with; empty if only CI uses this provider.
    pub client_id: String,
    /// The audience of CI tokens, which have no nonce; `None` refuses such tokens.
    pub audience: Option<String>,
    /// The claim that has the groups.
    pub groups_claim: String,
    /// The accepted signature algorithms.
    pub algorithms: Vec<Algorithm>,
}

impl Settings {
    /// The default claim for groups.
    pub const GROUPS_CLAIM: &str = "groups";
    /// The default signature algorithms.
    pub const ALGORITHMS: [Algorithm; 2] = [Algorithm::RS256, Algorithm::ES256];
}

/// Invalid settings.
#[derive(Debug, thiserror::Error)]
#[error("{problem}")]
pub struct SettingsError {
    /// The field of [`Settings`] at fault.
    pub field: &'static str,
    /// The problem with the field.
    pub problem: String,
}

/// Reads the name of an algorithm that a provider may sign with: `RS256`, `ES256` and others. Shared-secret algorithms
/// are refused: whoever can check such a signature can make it.
pub fn algorithm(name: &str) -> Option<Algorithm> {
    Algorithm::from_str(name)
        .ok()
        .filter(|&algorithm| signature::is_known(algorithm))
}

/// The issuer that a token names, unverified. It only selects the provider that verifies the token.
pub fn claimed_issuer(id_token: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct Claimed {
        iss: String,
    }
    let id_token = Some(id_token).filter(|text| text.len() <= MAX_TOKEN_BYTES)?;
    insecure_decode_claims::<Claimed>(id_token)
        .ok()
        .map(|claims| claims.iss)
}

impl Settings {
    /// Refuses settings that would admit no caller, or every caller.
    pub fn check(&self) -> Result<(), SettingsError> {
        let unusable = |field, problem: &str| {
            Err(SettingsError {
                field,
                problem: problem.to_owned(),
            })
        };
        let plain =
            |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '-';
        if !(1..=16).contains(&self.alias.len()) || !self.alias.chars().all(plain) {
            return unusable(
                "alias",
                "it has to be 1 to 16 lower case letters, digits and `-`",
            );
        }
        if self.client_id.is_empty() && self.audience.is_none() {
            return unusable(
                "client_id",
                "nobody can log in unless it or the audience is set",
            );
        }
        if self
            .audience
            .as_ref()
            .is_some_and(|audience| audience.is_empty() || *audience == self.client_id)
        {
            return unusable(
                "audience",
                "it must be non-empty and differ from the client id",
            );
        }
        if self.algorithms.is_empty()
            || !self.algorithms.iter().all(|&one| signature::is_known(one))
        {
            return unusable(
                "algorithms",
                "they must be public-key algorithms, such as RS256 or ES256",
            );
        }
        Ok(())
    }

    /// The header of a token, which names the key to check it with. Its algorithm is one of those allowed.
    pub fn read_header(&self, id_token: &str) -> Result<Header, ProofError> {
        signature::install();
        if id_token.len() > MAX_TOKEN_BYTES {
            let message = format!(
                "the id token has {} bytes: at most {MAX_TOKEN_BYTES} are read",
                id_token.len()
            );
            return Err(refused(
                message,
                "have the provider leave out claims that the grid doesn't need",
            ));
        }
        let header = decode_header(id_token).map_err(|error| self.not_good(error.kind()))?;
        if !self.algorithms.contains(&header.alg) {
            return Err(self.not_good(&ErrorKind::InvalidAlgorithm));
        }
        Ok(header)
    }

    /// The token's identity, if one of `keys` signed it. `binding` is the nonce that a person's token must have.
    pub fn verify(
        &self,
        id_token: &str,
        keys: &[DecodingKey],
        binding: &str,
    ) -> Result<Proven, ProofError> {
        let mut validation = Validation::new(self.read_header(id_token)?.alg);
        validation.leeway = SKEW_S;
        validation.validate_nbf = true;
        // The audience is checked later, since the right value depends on other claims.
        validation.validate_aud = false;
        for key in keys {
            match decode::<claims::Claims>(id_token, key, &validation) {
                Ok(token) => {
                    return claims::accept(token.claims, self, binding, get_current_timestamp());
                }
                // Without a `kid`, another of the keys may have signed the token.
                Err(error) if matches!(error.kind(), ErrorKind::InvalidSignature) => {}
                Err(error) => return Err(self.not_good(error.kind())),
            }
        }
        Err(self.not_good(&ErrorKind::InvalidSignature))
    }

    fn not_good(&self, problem: &ErrorKind) -> ProofError {
        let again = "get a new one, and check that the clocks of provider and coordinators are within a minute";
        match problem {
            ErrorKind::ExpiredSignature => refused("the id token has expired", again),
            ErrorKind::ImmatureSignature => refused("the id token isn't valid yet", again),
            ErrorKind::InvalidSignature => {
                let message = format!("the id token isn't signed by `{}`", self.issuer);
                refused(message, "get one from the provider that the grid trusts")
            }
            ErrorKind::InvalidAlgorithm => {
                let allowed: Vec<String> = self
                    .algorithms
                    .iter()
                    .map(|one| format!("{one:?}"))
                    .collect();
                let message = "the id token is signed in a way that isn't allowed here";
                refused(
                    message,
                    format!("the coordinators are configured for {}", allowed.join(", ")),
                )
            }
            ErrorKind::MissingRequiredClaim(claim) => refused(
                format!("the id token has no `{claim}`"),
                "send the id token, not another of the provider's",
            ),
            _ => refused(
                "the id token can't be read",
                "send it as the provider has issued it: a signed JWT",
            ),
        }
    }
}
