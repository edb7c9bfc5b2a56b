//! `PUT` requests to presigned URLs.

use std::time::Duration;

use bytes::Bytes;
use reqwest::{Client, StatusCode};
use rustls::RootCertStore;
use url::Url;

use crate::{Failure, is_near, transport};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout of a request is this, plus the time that its body takes at [`MIN_BYTES_PER_SECOND`].
const BASE_TIMEOUT: Duration = Duration::from_secs(60);
const MIN_BYTES_PER_SECOND: u64 = 8 << 10;

/// A client for the presigned URLs of one server. The server may lack TLS, as S3-compatible stores often do.
#[derive(Debug, Clone)]
pub struct Uploader {
    client: Client,
    host: String,
}

impl Uploader {
    /// A client for the server of `url`. No error shows the URL's query, which is a credential.
    pub fn at(url: &str) -> Result<Self, Failure> {
        let invalid = |_| Failure::Address(url.split('?').next().unwrap_or_default().to_owned());
        let url = Url::parse(url).map_err(invalid)?;
        let tls = match url.scheme() {
            "http" => transport::tls_with(RootCertStore::empty()),
            _ => transport::native_tls().map_err(Failure::Authorities)?,
        };
        let builder = transport::builder(&tls).connect_timeout(CONNECT_TIMEOUT);
        let client = transport::build(if is_near(&url) { builder.no_proxy() } else { builder });
        Ok(Self { client, host: url.authority().to_owned() })
    }

    /// The server's host and port.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Sends a body once, and returns the status and the start of the response.
    pub async fn put(&self, url: &str, body: Bytes) -> Result<(StatusCode, Bytes), Failure> {
        let timeout = BASE_TIMEOUT + Duration::from_secs(body.len() as u64 / MIN_BYTES_PER_SECOND);
        let unreachable = |error| Failure::Unreachable { host: self.host.clone(), why: transport::root_cause(error) };
        let mut response = self.client.put(url).body(body).timeout(timeout).send().await.map_err(unreachable)?;
        let start = response.chunk().await.ok().flatten().unwrap_or_default();
        Ok((response.status(), start))
    }
}
