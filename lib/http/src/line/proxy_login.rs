//! Keeps a wrong password from being sent to a proxy again and again, which can lock its account.

use std::{env, time::Duration};

use http::{Response, StatusCode, header::WWW_AUTHENTICATE};
use tokio::{
    sync::{Mutex, MutexGuard},
    time::timeout,
};
use url::Url;

use crate::{Failure, has_tls, is_near};

/// The longest time for which requests wait to see whether the proxy accepts the first one.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// hyper-util's errors for the status 407 and for any other refusal of a tunnel. It doesn't export their type.
const NEEDS_LOGIN: &str = "tunnel error: proxy authorization required";
const REFUSED: &str = "tunnel error: unsuccessful";

const ADVICE: &str = "check the login in its URL, http://USER:PASSWORD@HOST:PORT";

/// What one line knows about the login to its proxy.
#[derive(Default)]
pub(super) struct ProxyLogin {
    /// Held by the only try that may be under way before a request has got through.
    first_try: Mutex<()>,
}

impl ProxyLogin {
    /// Waits for an earlier try, if a request for this URL may carry a password.
    pub async fn turn(&self, url: &Url) -> Option<MutexGuard<'_, ()>> {
        if !has_password(url) {
            return None;
        }
        timeout(MAX_WAIT, self.first_try.lock()).await.ok()
    }
}

/// Whether a proxy has answered a forwarded request by asking for a login. Some use 401, but S3 asks for no Basic.
pub(super) fn is_challenge<T>(response: &Response<T>) -> bool {
    let challenge = response.headers().get(WWW_AUTHENTICATE);
    let is_basic =
        challenge.is_some_and(|text| text.as_bytes().to_ascii_lowercase().starts_with(b"basic"));

    let status = response.status();
    status == StatusCode::PROXY_AUTHENTICATION_REQUIRED
        || (status == StatusCode::UNAUTHORIZED && is_basic)
}

/// The error, if a failure shows that the proxy has refused its login.
///
/// Some proxies answer a wrong password with 401, which the library doesn't tell from other refusals. So any refusal
/// counts as long as no request has got through.
pub(super) fn refusal(failure: &Failure, url: &Url, was_reached: bool) -> Option<String> {
    let (host, is_certain) = match failure {
        Failure::Status { host, status }
            if *status == StatusCode::PROXY_AUTHENTICATION_REQUIRED =>
        {
            (host, true)
        }
        Failure::Unreachable { host, why } if why == NEEDS_LOGIN => (host, true),
        Failure::Unreachable { host, why } if why == REFUSED => (host, false),
        _ => return None,
    };

    if is_certain {
        return Some(format!(
            "the proxy needs the right login for {host}; {ADVICE}"
        ));
    }
    (!was_reached && has_password(url)).then(|| {
        format!("the proxy refused a tunnel to {host}; {ADVICE}, and that it allows this host")
    })
}

fn has_password(url: &Url) -> bool {
    let own = if has_tls(url) {
        ["HTTPS_PROXY", "https_proxy"]
    } else {
        ["HTTP_PROXY", "http_proxy"]
    };

    let mut names = own.into_iter().chain(["ALL_PROXY", "all_proxy"]);
    !is_near(url) && names.any(|name| env::var(name).is_ok_and(|value| value.contains('@')))
}
