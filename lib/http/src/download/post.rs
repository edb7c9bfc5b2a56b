//! A `POST` to a URL that a user keeps secret, under the address checks of downloads.
//!
//! *Invariant*: no error contains any part of the URL or of the response's body, which may repeat the URL.

use std::{io, time::Duration};

use bytes::Bytes;
use reqwest::{
    Response, StatusCode,
    header::{CONTENT_TYPE, RETRY_AFTER},
};
use tokio::time::timeout;
use url::Url;

use super::{DownloadError, Downloader};

/// The failure of a `POST`.
#[derive(Debug, thiserror::Error)]
pub enum PostError {
    /// The text is not a valid HTTPS URL.
    #[error("the URL is not of the form https://HOST/PATH")]
    Address,
    /// The host has no public address.
    #[error("the server is not on the public internet")]
    NotPublic,
    /// The response is not a success. Redirects are not followed.
    #[error("the server answered with status {status}")]
    Status {
        /// The response's status.
        status: StatusCode,
        /// The response's `Retry-After`, if that is a number of seconds.
        retry_after: Option<Duration>,
    },
    /// No response came in time.
    #[error("the server didn't answer within {} s", .0.as_secs())]
    Timeout(Duration),
    /// The name lookup, the connection or TLS failed.
    #[error("the connection failed: {0}")]
    Network(io::Error),
}

impl PostError {
    /// Whether another try may succeed.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Address | Self::NotPublic => false,
            Self::Status { status, .. } => DownloadError::Status(*status).may_pass(),
            Self::Timeout(_) | Self::Network(_) => true,
        }
    }

    fn without_host(error: DownloadError, url: &Url) -> Self {
        match error {
            DownloadError::NotPublic(_) => Self::NotPublic,
            // TLS names the host if the certificate is for another one.
            DownloadError::Network(error) => {
                let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
                Self::Network(io::Error::new(
                    error.kind(),
                    error.to_string().replace(host, "HOST"),
                ))
            }
            _ => Self::Address,
        }
    }
}

impl Downloader {
    /// Posts a JSON document, and waits up to `limit` for a status of 2xx.
    pub async fn post_json(
        &self,
        url: &str,
        body: Bytes,
        limit: Duration,
    ) -> Result<(), PostError> {
        let url = crate::parse(url).ok_or(PostError::Address)?;
        let response = timeout(limit, self.post(&url, body))
            .await
            .map_err(|_| PostError::Timeout(limit))?;
        let response = response.map_err(|error| PostError::without_host(error, &url))?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let seconds = response
            .headers()
            .get(RETRY_AFTER)
            .and_then(|value| value.to_str().ok()?.parse().ok());
        Err(PostError::Status {
            status,
            retry_after: seconds.map(Duration::from_secs),
        })
    }

    async fn post(&self, url: &Url, body: Bytes) -> Result<Response, DownloadError> {
        let client = self.routes.client(url).await?;
        let request = client
            .post(url.clone())
            .header(CONTENT_TYPE, crate::JSON)
            .body(body);
        self.routes.execute(&client, request.build()?).await
    }
}
