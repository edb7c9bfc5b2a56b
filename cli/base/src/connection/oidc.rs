//! Single sign-on with OpenID Connect, in a browser on this machine or another.
//!
//! The result is an id token whose nonce names the key to be certified. The coordinators verify it, so this side needs no
//! keys of the provider.

use std::{env, ffi::OsString, fmt::Display, iter};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use millgrid_http::Service;
use oauth2::{
    AuthType, AuthUrl, Client, ClientId, ClientSecret, DeviceAuthorizationUrl, EndpointNotSet,
    EndpointSet, ErrorResponseType, ExtraTokenFields, RequestTokenError, Scope,
    StandardErrorResponse, StandardRevocableToken, StandardTokenResponse, TokenUrl,
    basic::{
        BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse,
        BasicTokenType,
    },
};
use proto::v1::IdentityProvider;
use serde::{Deserialize, Serialize};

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
        Self::choose(cfg!(target_os = "macos"), |name| {
            env::var_os(name).filter(|value| !value.is_empty())
        })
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

/// Has somebody sign in at a provider, and returns an id token with this nonce. What they have to do is written to stderr;
/// they have a few minutes.
pub async fn id_token(
    provider: &IdentityProvider,
    nonce: &str,
    browser: Browser,
) -> Result<String, Failure> {
    sign_in(provider, nonce, browser, &|line| {
        tell!("{}", terminal::one_line(line))
    })
    .await
}

type Prompt<'a> = &'a (dyn Fn(&str) + Sync);

async fn sign_in(
    provider: &IdentityProvider,
    nonce: &str,
    browser: Browser,
    tell: Prompt<'_>,
) -> Result<String, Failure> {
    let login = Login::begin(provider, nonce, tell).await?;
    if let (Browser::Elsewhere, Some(endpoint)) = (&browser, &login.device_endpoint)
        && let Some(token) = device::token(&login, endpoint).await?
    {
        if has_nonce(&token, nonce) {
            return Ok(token);
        }
        // RFC 8628 knows no nonce, and many providers drop it. Without it the token would be good for any key.
        tell(
            "The provider's ID token has no nonce, so the grid would reject it. Sign in again with another method:",
        );
    }
    code::token(&login, &browser).await
}

/// Google's documentation requires `email` or `profile` beside the scope `openid`.
const GOOGLE: &str = "https://accounts.google.com";

/// The part of a provider's metadata that a login needs: OpenID Connect Discovery 1.0, section 3, and RFC 8628, section 4.
#[derive(Debug, Deserialize)]
struct Metadata {
    issuer: String,
    authorization_endpoint: AuthUrl,
    token_endpoint: TokenUrl,
    device_authorization_endpoint: Option<DeviceAuthorizationUrl>,
    #[serde(default)]
    scopes_supported: Vec<String>,
    #[serde(default)]
    token_endpoint_auth_methods_supported: Vec<String>,
}

/// What OpenID Connect adds to OAuth's response with a token: OpenID Connect Core 1.0, section 3.1.3.3.
#[derive(Debug, Clone, Deserialize, Serialize)]
struct IdTokenField {
    id_token: Option<String>,
}

impl ExtraTokenFields for IdTokenField {}

type IdTokenResponse = StandardTokenResponse<IdTokenField, BasicTokenType>;

/// A client with the endpoints for authorization and for tokens.
type LoginClient = Client<
    BasicErrorResponse,
    IdTokenResponse,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointSet,
>;

/// A sign-in in progress.
struct Login<'a> {
    service: Service,
    client: LoginClient,
    device_endpoint: Option<DeviceAuthorizationUrl>,
    /// The scopes to request. Without `openid`, the provider issues no ID token.
    scopes: Vec<Scope>,
    provider: &'a IdentityProvider,
    nonce: &'a str,
    tell: Prompt<'a>,
}

/// An error as OAuth has it: RFC 6749, sections 4.1.2.1 and 5.2.
#[derive(Debug, Clone, PartialEq, Eq)]
struct OAuthError {
    error: String,
    error_description: String,
}

impl<'a> Login<'a> {
    async fn begin(
        provider: &'a IdentityProvider,
        nonce: &'a str,
        tell: Prompt<'a>,
    ) -> Result<Self, Failure> {
        let issuer = provider.issuer.as_str();
        let service = Service::at(issuer)?;
        let url = format!(
            "{}/.well-known/openid-configuration",
            issuer.trim_end_matches('/')
        );
        let metadata: Metadata = service.get(&url).await?.succeeded()?.json()?;
        if metadata.issuer != issuer {
            let message = format!(
                "`{issuer}` reports its issuer as `{}`: it isn't the provider that the grid trusts",
                metadata.issuer
            );
            return Err(Failure::denied(message).hint(
                "the issuer in the coordinator configuration must match the provider's exactly",
            ));
        }
        service.admits(&metadata.authorization_endpoint)?;
        service.admits(&metadata.token_endpoint)?;
        let takes_form = metadata
            .token_endpoint_auth_methods_supported
            .iter()
            .any(|one| one == "client_secret_post");
        let mut client = Client::new(ClientId::new(provider.client_id.clone()))
            .set_auth_uri(metadata.authorization_endpoint)
            .set_token_uri(metadata.token_endpoint)
            .set_auth_type(if takes_form {
                AuthType::RequestBody
            } else {
                AuthType::BasicAuth
            });
        if !provider.client_secret.is_empty() {
            client = client.set_client_secret(ClientSecret::new(provider.client_secret.clone()));
        }
        let is_wanted =
            |scope: &String| scope == "groups" || (scope == "email" && issuer == GOOGLE);
        let further_scopes = metadata.scopes_supported.into_iter().filter(is_wanted);
        let scopes = iter::once("openid".to_owned())
            .chain(further_scopes)
            .map(Scope::new)
            .collect();
        let device_endpoint = metadata.device_authorization_endpoint;
        Ok(Self {
            service,
            client,
            device_endpoint,
            scopes,
            provider,
            nonce,
            tell,
        })
    }
}

fn id_token_of(response: &IdTokenResponse) -> Result<String, Failure> {
    let missing = || OAuthError {
        error: "no id token".to_owned(),
        error_description: String::new(),
    };
    let id_token = response.extra_fields().id_token.clone();
    Ok(id_token.ok_or_else(missing)?)
}

/// Whether a token is good for our key; who has signed it is the coordinators' business.
fn has_nonce(token: &str, nonce: &str) -> bool {
    #[derive(Deserialize)]
    struct Claims {
        nonce: Option<String>,
    }
    let payload = token
        .split('.')
        .nth(1)
        .and_then(|part| BASE64.decode(part).ok());
    let claims: Option<Claims> = payload.and_then(|json| serde_json::from_slice(&json).ok());
    claims.is_some_and(|claims| claims.nonce.as_deref() == Some(nonce))
}

impl From<millgrid_http::Failure> for Failure {
    fn from(error: millgrid_http::Failure) -> Self {
        Self::unavailable(format!(
            "the request to the identity provider failed: {error}"
        ))
    }
}

impl From<OAuthError> for Failure {
    fn from(problem: OAuthError) -> Self {
        let OAuthError {
            error,
            error_description,
        } = problem;
        let more = if error_description.is_empty() {
            String::new()
        } else {
            format!(" ({error_description})")
        };
        let failure = Self::denied(format!(
            "the identity provider refused the login: {error}{more}"
        ));
        if error == "invalid_client" || error_description.contains("client_secret") {
            return failure.hint("an admin has to check `oidc_client_id` and `oidc_client_secret` on the coordinators");
        }
        failure
    }
}

impl<T> From<RequestTokenError<millgrid_http::Failure, StandardErrorResponse<T>>> for Failure
where
    T: ErrorResponseType + Display + 'static,
{
    fn from(error: RequestTokenError<millgrid_http::Failure, StandardErrorResponse<T>>) -> Self {
        let unexpected = |why: String| {
            Self::unavailable(format!(
                "the identity provider sent an unexpected response: {why}"
            ))
        };
        match error {
            RequestTokenError::ServerResponse(said) => match said.error().to_string() {
                error if error == "expired_token" => {
                    Self::timed_out("the code expired before the login was completed")
                        .hint("run the command again")
                }
                error => OAuthError {
                    error,
                    error_description: said.error_description().cloned().unwrap_or_default(),
                }
                .into(),
            },
            RequestTokenError::Request(error) => error.into(),
            RequestTokenError::Parse(error, _) => unexpected(error.to_string()),
            RequestTokenError::Other(why) => unexpected(why),
        }
    }
}

#[cfg(test)]
mod tests;
