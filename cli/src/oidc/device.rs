//! The device authorization grant (RFC 8628): people type a short code into a browser anywhere.

use std::time::Duration;

use serde::Deserialize;
use tokio::time::sleep;

use super::{Login, NoToken};
use crate::failure::Failure;

/// The longest wait for a sign-in, even if the code is valid for longer.
const PATIENCE: Duration = Duration::from_secs(900);

/// The polling interval, unless the provider names another.
const INTERVAL_S: u64 = 5;

const GRANT: &str = "urn:ietf:params:oauth:grant-type:device_code";

#[derive(Deserialize)]
struct Code {
    device_code: String,
    user_code: String,
    #[serde(alias = "verification_url")]
    verification_uri: String,
    /// The verification address with the user code included.
    verification_uri_complete: Option<String>,
    expires_in: u64,
    interval: Option<u64>,
}

/// Shows a code, and asks until somebody has signed in with it. Nothing if the provider has codes, but not for this
/// client.
pub async fn token(login: &Login<'_>, endpoint: &str) -> Result<Option<String>, Failure> {
    let fields = [("client_id", login.client_id), ("scope", login.scope()), ("nonce", login.nonce)];
    let Ok(answer) = login.service.post(endpoint, &fields).await?.succeeded() else { return Ok(None) };
    let code: Code = answer.json()?;
    (login.tell)(&format!("Sign in with a browser on any device: {}", code.verification_uri));
    (login.tell)(&format!("Your code: {}", code.user_code));
    if let Some(url) = &code.verification_uri_complete {
        (login.tell)(&format!("Or open this link, which includes the code: {url}"));
    }
    let patience = Duration::from_secs(code.expires_in).min(PATIENCE);
    let late = |_| Failure::timed_out("the code expired before the login was completed").hint("run the command again");
    tokio::time::timeout(patience, ask(login, &code)).await.map_err(late)?.map(Some)
}

async fn ask(login: &Login<'_>, code: &Code) -> Result<String, Failure> {
    let fields = [("grant_type", GRANT), ("device_code", &code.device_code), ("client_id", login.client_id)];
    let mut interval = Duration::from_secs(code.interval.unwrap_or(INTERVAL_S)).clamp(Duration::from_secs(1), PATIENCE);
    loop {
        sleep(interval).await;
        match login.exchange(&fields).await {
            Ok(token) => return Ok(token),
            Err(reason) => interval = next(interval, reason)?,
        }
    }
}

/// The interval until the next poll (RFC 8628, section 3.5); an error if polling should stop.
pub fn next(interval: Duration, reason: NoToken) -> Result<Duration, Failure> {
    match reason {
        NoToken::Said(problem) => match problem.error.as_str() {
            "authorization_pending" => Ok(interval),
            "slow_down" => Ok(interval + Duration::from_secs(5)),
            "expired_token" => Err(Failure::timed_out("the code has expired").hint("run the command again")),
            _ => Err(problem.into()),
        },
        NoToken::Failed(millgrid_http::Failure::Unreachable { .. } | millgrid_http::Failure::Slow { .. }) => {
            Ok((interval * 2).min(PATIENCE))
        }
        NoToken::Failed(error) => Err(error.into()),
    }
}
