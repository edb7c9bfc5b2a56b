//! The device authorization grant (RFC 8628): people type a short code into a browser anywhere.

use std::time::Duration;

use oauth2::{
    DeviceAuthorizationUrl, HttpRequest, RequestTokenError, StandardDeviceAuthorizationResponse,
};
use tokio::time::sleep;

use super::{Login, id_token_of};
use crate::failure::Failure;

/// The longest wait for a sign-in, even if the code is valid for longer.
const SIGN_IN_TIMEOUT: Duration = Duration::from_secs(900);
/// The shortest polling interval, whatever the provider names.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// Shows a code, and asks until somebody has signed in with it. Nothing if the provider has codes, but not for this
/// client.
pub async fn token(
    login: &Login<'_>,
    endpoint: &DeviceAuthorizationUrl,
) -> Result<Option<String>, Failure> {
    let client = login
        .client
        .clone()
        .set_device_authorization_url(endpoint.clone());
    let http = |request: HttpRequest| login.service.call(request);
    let request = client
        .exchange_device_code()
        .add_scopes(login.scopes.clone())
        .add_extra_param("nonce", login.nonce);
    let code: StandardDeviceAuthorizationResponse = match request.request_async(&http).await {
        Ok(code) => code,
        Err(RequestTokenError::Request(error)) => return Err(error.into()),
        Err(_) => return Ok(None),
    };
    (login.tell)(&format!(
        "Sign in with a browser on any device: {}",
        code.verification_uri().as_str()
    ));
    (login.tell)(&format!("Your code: {}", code.user_code().secret()));
    if let Some(url) = code.verification_uri_complete() {
        (login.tell)(&format!(
            "Or open this link, which includes the code: {}",
            url.secret()
        ));
    }
    let pause = |interval: Duration| sleep(interval.clamp(MIN_INTERVAL, SIGN_IN_TIMEOUT));
    let patience = Some(code.expires_in().min(SIGN_IN_TIMEOUT));
    id_token_of(
        &client
            .exchange_device_access_token(&code)
            .request_async(&http, pause, patience)
            .await?,
    )
    .map(Some)
}
