//! Small HTTP requests to external services, such as identity providers.
//!
//! *Invariant*: a response is bounded in time and size, and no redirect is followed. All requests use TLS, except those
//! to services on this machine.
//!
//! Files that users name are another matter, with rules of their own: [`download`].

pub mod download;

use std::{io, net::IpAddr, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
pub use hyper::StatusCode;
use hyper::{
    Method, Request, Uri,
    header::{ACCEPT, CONTENT_TYPE, USER_AGENT},
};
use hyper_rustls::{ConfigBuilderExt, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use rustls::{ClientConfig, RootCertStore, crypto::ring};
use serde::de::DeserializeOwned;

/// The default timeout of a whole request, including the response's body.
pub const DEADLINE: Duration = Duration::from_secs(5);

const JSON: &str = "application/json";

/// An answer has no more bytes than this.
pub const MOST_BYTES: usize = 256 << 10;

/// An HTTP client for one service.
#[derive(Debug, Clone)]
pub struct Service {
    client: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    /// The service is reached over plain HTTP on loopback.
    local: bool,
    /// The service's own address is on this machine or its link.
    near: bool,
}

/// A response of any status.
#[derive(Debug, Clone)]
pub struct Answer {
    /// The response's status.
    pub status: StatusCode,
    /// The complete body.
    pub body: Bytes,
    host: String,
}

/// The failure of a request.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The URL is malformed, or not allowed without TLS.
    #[error("`{0}` is not a valid URL: it must begin with https://")]
    Address(String),
    /// A distant service names an address of this machine or its link.
    #[error("`{0}` is an address of this machine or its link, and the service that names it is elsewhere")]
    Inward(String),
    /// The system's root certificates can't be loaded.
    #[error("this machine has no CA certificates ({0}): install `ca-certificates`")]
    Authorities(io::Error),
    /// No connection, or one that ended early.
    #[error("{host} can't be reached: {why}")]
    Unreachable {
        /// The request's host.
        host: String,
        /// The underlying network error.
        why: String,
    },
    /// The request timed out.
    #[error("{host} hasn't answered within {} s", .patience.as_secs_f32())]
    Slow {
        /// The request's host.
        host: String,
        /// The timeout that was exceeded.
        patience: Duration,
    },
    /// The response exceeds the size limit.
    #[error("{0} answers with more than {MOST_BYTES} bytes")]
    Long(String),
    /// The response's status is not 200.
    #[error("{host} answers with status {status}")]
    Status {
        /// The request's host.
        host: String,
        /// The response's status.
        status: StatusCode,
    },
    /// The body is not the expected JSON.
    #[error("{host} sent an unexpected response: {why}")]
    Content {
        /// The request's host.
        host: String,
        /// The parser's error.
        why: serde_json::Error,
    },
}

impl Service {
    /// A client for the service at `url`, which must be `https`, or `http` on this machine.
    pub fn at(url: &str) -> Result<Self, Failure> {
        let uri = parse(url)?;
        let local = uri.scheme_str() == Some("http");
        if local && !is_local(&uri) {
            return Err(Failure::Address(url.to_owned()));
        }
        let config = ClientConfig::builder_with_provider(ring::default_provider().into())
            .with_safe_default_protocol_versions()
            .expect("the provider has ciphers for these versions");
        let config = if local {
            config.with_root_certificates(RootCertStore::empty())
        } else {
            config.with_native_roots().map_err(Failure::Authorities)?
        };
        let connector = HttpsConnectorBuilder::new().with_tls_config(config.with_no_client_auth());
        let connector = connector.https_or_http().enable_http1().build();
        // Connections aren't pooled: requests may be minutes apart, and an idle connection would be dead by then.
        let client = Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build(connector);
        Ok(Self { client, local, near: is_near(&uri) })
    }

    /// Checks a URL that the service names. Plain HTTP is allowed only if both the service and the URL are on this
    /// machine. A distant service may name no address of this machine or its link. Host names aren't resolved for that:
    /// a server that is reached by a name has to show a certificate for it.
    pub fn admits(&self, url: &str) -> Result<Uri, Failure> {
        let uri = parse(url)?;
        let clear = uri.scheme_str() == Some("http");
        if clear && !(self.local && is_local(&uri)) {
            return Err(Failure::Address(url.to_owned()));
        }
        if is_near(&uri) && !self.near { Err(Failure::Inward(url.to_owned())) } else { Ok(uri) }
    }

    /// Sends a `GET` that accepts JSON.
    pub async fn get(&self, url: &str) -> Result<Answer, Failure> {
        self.ask(url, Request::get(self.admits(url)?).header(ACCEPT, JSON), Bytes::new(), DEADLINE).await
    }

    /// Sends the fields of a form.
    pub async fn post(&self, url: &str, fields: &[(&str, &str)]) -> Result<Answer, Failure> {
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        let request = Request::builder().method(Method::POST).uri(self.admits(url)?);
        let request = request.header(ACCEPT, JSON).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        self.ask(url, request, form.into(), DEADLINE).await
    }

    /// Sends a body with these headers, which may be signed, and waits so long for the answer.
    pub async fn send(
        &self,
        url: &str,
        headers: &[(&str, &str)],
        body: Bytes,
        patience: Duration,
    ) -> Result<Answer, Failure> {
        let request = Request::builder().method(Method::POST).uri(self.admits(url)?);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        self.ask(url, request, body, patience).await
    }

    async fn ask(
        &self,
        url: &str,
        request: http::request::Builder,
        body: Bytes,
        patience: Duration,
    ) -> Result<Answer, Failure> {
        let request = request.header(USER_AGENT, "millgrid");
        let request = request.body(Full::new(body)).map_err(|_| Failure::Address(url.to_owned()))?;
        let host = request.uri().host().unwrap_or_default().to_owned();
        let answer = async {
            let unreachable = |why: String| Failure::Unreachable { host: host.clone(), why };
            let response = self.client.request(request).await.map_err(|error| unreachable(innermost(&error)))?;
            let status = response.status();
            let body = Limited::new(response.into_body(), MOST_BYTES).collect().await.map_err(|error| {
                if error.is::<LengthLimitError>() {
                    Failure::Long(host.clone())
                } else {
                    unreachable(innermost(&*error))
                }
            })?;
            Ok(Answer { status, body: body.to_bytes(), host: host.clone() })
        };
        let slow = Failure::Slow { host: host.clone(), patience };
        tokio::time::timeout(patience, answer).await.unwrap_or(Err(slow))
    }
}

impl Answer {
    /// Parses the body as JSON, whatever the status.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        serde_json::from_slice(&self.body).map_err(|why| Failure::Content { host: self.host.clone(), why })
    }

    /// The answer itself if its status is 200.
    pub fn succeeded(self) -> Result<Self, Failure> {
        if self.status == StatusCode::OK {
            Ok(self)
        } else {
            Err(Failure::Status { host: self.host, status: self.status })
        }
    }
}

fn parse(url: &str) -> Result<Uri, Failure> {
    let uri = url.parse::<Uri>().ok().filter(|uri| matches!(uri.scheme_str(), Some("https" | "http")));
    // User info is refused: the part before an `@` can be made to look like the host.
    let uri =
        uri.filter(|uri| uri.host().is_some() && !uri.authority().is_some_and(|place| place.as_str().contains('@')));
    uri.ok_or_else(|| Failure::Address(url.to_owned()))
}

fn is_local(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default();
    host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

fn is_near(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']', '.']);
    match host.parse::<IpAddr>().map(|address| address.to_canonical()) {
        Ok(IpAddr::V4(address)) => address.is_loopback() || address.is_unspecified() || address.is_link_local(),
        Ok(IpAddr::V6(address)) => address.is_loopback() || address.is_unspecified() || address.is_unicast_link_local(),
        Err(_) => host.rsplit('.').next().is_some_and(|last| last.eq_ignore_ascii_case("localhost")),
    }
}

/// The root cause's message; hyper's own message says only that the request failed.
fn innermost(error: &(dyn std::error::Error + 'static)) -> String {
    std::iter::successors(Some(error), |error| error.source()).last().unwrap_or(error).to_string()
}

#[cfg(test)]
mod tests;
