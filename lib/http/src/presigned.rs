//! Requests to presigned URLs.

use std::time::Duration;

use bytes::Bytes;
use reqwest::{Client, Response, StatusCode, header::RANGE};
use rustls::RootCertStore;
use url::Url;

use crate::{Failure, is_near, transport};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout of a request is this, plus the time that its body takes at [`MIN_BYTES_PER_SECOND`].
const BASE_TIMEOUT: Duration = Duration::from_secs(60);
const MIN_BYTES_PER_SECOND: u64 = 8 << 10;

/// A client for the presigned URLs of one server. The server may lack TLS, as S3-compatible stores often do.
#[derive(Debug, Clone)]
pub struct PresignedClient {
    client: Client,
    host: String,
}

impl PresignedClient {
    /// A client for the server of `url`. No error shows the URL's query, which is a credential.
    pub fn at(url: &str) -> Result<Self, Failure> {
        let invalid = |_| Failure::Address(url.split('?').next().unwrap_or_default().to_owned());
        let url = Url::parse(url).map_err(invalid)?;
        let tls = match url.scheme() {
            "http" => transport::tls_with(RootCertStore::empty()),
            _ => transport::native_tls().map_err(Failure::Authorities)?,
        };
        let builder = transport::builder(&tls).connect_timeout(CONNECT_TIMEOUT);
        let client = transport::build(if is_near(&url) {
            builder.no_proxy()
        } else {
            builder
        });
        Ok(Self {
            client,
            host: url.authority().to_owned(),
        })
    }

    /// The server's host and port.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Sends a body once, and returns the status and the start of the response.
    pub async fn put(&self, url: &str, body: Bytes) -> Result<(StatusCode, Bytes), Failure> {
        let timeout = BASE_TIMEOUT + Duration::from_secs(body.len() as u64 / MIN_BYTES_PER_SECOND);
        let unreachable = |error| Failure::Unreachable {
            host: self.host.clone(),
            why: transport::root_cause(error),
        };
        let mut response = self
            .client
            .put(url)
            .body(body)
            .timeout(timeout)
            .send()
            .await
            .map_err(unreachable)?;
        let start = response.chunk().await.ok().flatten().unwrap_or_default();
        Ok((response.status(), start))
    }

    /// Sends a `GET` of the bytes from `offset` on, and returns the response of any status before its body is read. A server
    /// that ignores the offset answers 200 instead of 206.
    pub async fn get(&self, url: &str, offset: u64) -> Result<Download<'_>, Failure> {
        let mut request = self.client.get(url);
        if offset > 0 {
            request = request.header(RANGE, format!("bytes={offset}-"));
        }

        Ok(Download {
            response: self.in_time(request.send()).await?,
            server: self,
        })
    }

    async fn in_time<T>(
        &self,
        step: impl Future<Output = reqwest::Result<T>>,
    ) -> Result<T, Failure> {
        match tokio::time::timeout(BASE_TIMEOUT, step).await {
            Ok(Ok(done)) => Ok(done),
            Ok(Err(error)) => Err(Failure::Unreachable {
                host: self.host.clone(),
                why: transport::root_cause(error),
            }),
            Err(_) => Err(Failure::Slow {
                host: self.host.clone(),
                patience: BASE_TIMEOUT,
            }),
        }
    }
}

/// A response whose body is still to be read.
#[derive(Debug)]
pub struct Download<'a> {
    response: Response,
    server: &'a PresignedClient,
}

impl Download<'_> {
    /// The response's status.
    pub fn status(&self) -> StatusCode {
        self.response.status()
    }

    /// The value of a header, if it is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.response.headers().get(name)?.to_str().ok()
    }

    /// The next piece of the body; `None` at its end. A minute of silence is a failure.
    pub async fn piece(&mut self) -> Result<Option<Bytes>, Failure> {
        self.server.in_time(self.response.chunk()).await
    }
}
