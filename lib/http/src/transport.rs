//! The reqwest settings and error handling that all requests share.

use std::{error::Error, io, time::Duration};

use hyper_rustls::ConfigBuilderExt;
use reqwest::{Client, ClientBuilder, Request, Response, redirect};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier, crypto::ring};

/// Idle connections are closed after this time, well before a NAT gateway or a load balancer forgets them.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_IDLE_PER_HOST: usize = 8;

/// TLS that trusts this machine's certificate authorities, or those of `SSL_CERT_FILE` and `SSL_CERT_DIR`.
pub fn native_tls() -> io::Result<ClientConfig> {
    Ok(tls_builder().with_native_roots()?.with_no_client_auth())
}

/// TLS that trusts only these certificate authorities.
pub fn tls_with(roots: RootCertStore) -> ClientConfig {
    tls_builder()
        .with_root_certificates(roots)
        .with_no_client_auth()
}

fn tls_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(ring::default_provider().into())
        .with_safe_default_protocol_versions()
        .expect("the provider has ciphers for these versions")
}

/// A client that follows no redirect. It uses the proxy of the environment unless the caller turns that off.
pub fn builder(tls: &ClientConfig) -> ClientBuilder {
    Client::builder()
        .tls_backend_preconfigured(tls.clone())
        .user_agent("millgrid")
        .redirect(redirect::Policy::none())
        .pool_idle_timeout(IDLE_TIMEOUT)
        .pool_max_idle_per_host(MAX_IDLE_PER_HOST)
}

/// Builds a client that began with [`builder`].
pub fn build(builder: ClientBuilder) -> Client {
    builder
        .build()
        .expect("TLS is configured already, and no other setting can be invalid")
}

/// Sends a request. If the connection breaks before a response, the request is repeated once: a server may close an idle
/// connection just as it is reused.
pub async fn execute(client: &Client, request: Request) -> reqwest::Result<Response> {
    let again = request.try_clone();
    match (client.execute(request).await, again) {
        (Err(error), Some(again))
            if error.is_request() && !error.is_connect() && !error.is_timeout() =>
        {
            client.execute(again).await
        }
        (result, _) => result,
    }
}

/// An error and its causes, including those that an [`io::Error`] wraps.
pub fn causes<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| {
        match error
            .downcast_ref::<io::Error>()
            .and_then(io::Error::get_ref)
        {
            Some(wrapped) => Some(wrapped as &(dyn Error + 'static)),
            None => error.source(),
        }
    })
}

/// The root cause's message. It never contains the URL, whose query may be a signature.
pub fn root_cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    causes(&error)
        .last()
        .map(ToString::to_string)
        .unwrap_or_default()
}
