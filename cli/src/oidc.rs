//! Signing in at a provider of identities (OpenID Connect): in a browser of this machine, or of another.
//!
//! The result is an id token whose nonce names the key to be certified. Both flows take two requests, and are written
//! out here: the existing crates bring their own URL, date and random-number dependencies, and still leave the delicate
//! part, the local listener, to their users.

use std::{env, ffi::OsString};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use millgrid_http::Service;
use serde::Deserialize;

use crate::{
    failure::Failure,
    terminal::{self, tell},
};

mod code;
mod device;

/// The browser in which the user signs in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Browser {
    /// A browser on this machine: this program opens an address.
    Here(OsString),
    /// A browser on another machine or a phone.
    Elsewhere,
}

impl Browser {
    /// Chooses this machine's browser if the environment suggests that there is one.
    pub fn find() -> Self {
        Self::choose(cfg!(target_os = "macos"), |name| env::var_os(name).filter(|value| !value.is_empty()))
    }

    fn choose(is_mac: bool, variable: impl Fn(&str) -> Option<OsString>) -> Self {
        let any = |names: [&str; 2]| names.into_iter().any(|name| variable(name).is_some());
        if any(["SSH_CONNECTION", "SSH_TTY"]) {
            return Self::Elsewhere;
        }
        match variable("BROWSER") {
            Some(program) => Self::Here(program),
            None if is_mac => Self::Here("open".into()),
            None if any(["DISPLAY", "WAYLAND_DISPLAY"]) => Self::Here("xdg-open".into()),
            None => Self::Elsewhere,
        }
    }
}

/// Has somebody sign in as a user of `client_id`, and returns an id token with this nonce. What they have to do is written
/// to stderr; they have a few minutes.
pub async fn id_token(issuer: &str, client_id: &str, nonce: &str, browser: Browser) -> Result<String, Failure> {
    sign_in(issuer, client_id, nonce, browser, &|line| tell!("{}", terminal::one_line(line))).await
}

type Tell<'a> = &'a (dyn Fn(&str) + Sync);

async fn sign_in(
    issuer: &str,
    client_id: &str,
    nonce: &str,
    browser: Browser,
    tell: Tell<'_>,
) -> Result<String, Failure> {
    let login = Login::begin(issuer, client_id, nonce, tell).await?;
    if let (Browser::Elsewhere, Some(endpoint)) = (&browser, &login.provider.device_authorization_endpoint)
        && let Some(token) = device::token(&login, endpoint).await?
    {
        if has_nonce(&token, nonce) {
            return Ok(token);
        }
        // RFC 8628 knows no nonce, and many providers drop it. Without it the token would be good for any key.
        tell("The provider's ID token has no nonce, so the grid would reject it. Sign in again with another method:");
    }
    code::token(&login, &browser).await
}

/// A provider's metadata: OpenID Connect Discovery 1.0, section 3, and RFC 8628, section 4.
#[derive(Debug, Deserialize)]
struct Provider {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    device_authorization_endpoint: Option<String>,
    #[serde(default)]
    scopes_supported: Vec<String>,
}

/// A sign-in in progress.
struct Login<'a> {
    service: Service,
    provider: Provider,
    client_id: &'a str,
    nonce: &'a str,
    tell: Tell<'a>,
}

/// The reason why the provider gave no token.
#[derive(Debug)]
enum NoToken {
    Said(Problem),
    Failed(millgrid_http::Failure),
}

/// An error as OAuth has it: RFC 6749, sections 4.1.2.1 and 5.2.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
struct Problem {
    error: String,
    #[serde(default)]
    error_description: String,
}

#[derive(Deserialize)]
struct Tokens {
    id_token: Option<String>,
}

impl<'a> Login<'a> {
    async fn begin(issuer: &str, client_id: &'a str, nonce: &'a str, tell: Tell<'a>) -> Result<Self, Failure> {
        let service = Service::at(issuer)?;
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let provider: Provider = service.get(&url).await?.succeeded()?.json()?;
        if provider.issuer != issuer {
            let message = format!(
                "`{issuer}` reports its issuer as `{}`: it isn't the provider that the grid trusts",
                provider.issuer
            );
            return Err(Failure::denied(message)
                .hint("the issuer in the coordinator configuration must match the provider's exactly"));
        }
        Ok(Self { service, provider, client_id, nonce, tell })
    }

    /// The OAuth scopes to request: `openid`, and `groups` if the provider supports it.
    fn scope(&self) -> &'static str {
        if self.provider.scopes_supported.iter().any(|scope| scope == "groups") { "openid groups" } else { "openid" }
    }

    async fn exchange(&self, fields: &[(&str, &str)]) -> Result<String, NoToken> {
        let answer = self.service.post(&self.provider.token_endpoint, fields).await.map_err(NoToken::Failed)?;
        if let Ok(problem) = answer.json() {
            return Err(NoToken::Said(problem));
        }
        let tokens: Tokens = answer.succeeded().and_then(|answer| answer.json()).map_err(NoToken::Failed)?;
        let missing = || Problem { error: "no id token".to_owned(), error_description: String::new() };
        tokens.id_token.ok_or_else(|| NoToken::Said(missing()))
    }
}

/// Whether a token is good for our key; who has signed it is the coordinators' business.
fn has_nonce(token: &str, nonce: &str) -> bool {
    #[derive(Deserialize)]
    struct Claims {
        nonce: Option<String>,
    }
    let payload = token.split('.').nth(1).and_then(|part| BASE64.decode(part).ok());
    let claims: Option<Claims> = payload.and_then(|json| serde_json::from_slice(&json).ok());
    claims.is_some_and(|claims| claims.nonce.as_deref() == Some(nonce))
}

impl From<millgrid_http::Failure> for Failure {
    fn from(error: millgrid_http::Failure) -> Self {
        Self::unavailable(format!("the request to the identity provider failed: {error}"))
    }
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Self {
        let Problem { error, error_description } = problem;
        let more = if error_description.is_empty() { String::new() } else { format!(" ({error_description})") };
        Self::denied(format!("the identity provider refused the login: {error}{more}"))
    }
}

impl From<NoToken> for Failure {
    fn from(reason: NoToken) -> Self {
        match reason {
            NoToken::Said(problem) => problem.into(),
            NoToken::Failed(error) => error.into(),
        }
    }
}

#[cfg(test)]
mod tests;
