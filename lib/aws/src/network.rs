//! The HTTP client of the AWS SDK, which honours `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY`.
//!
//! *Invariant*: requests to loopback and to the services that hand out a machine's credentials never go through a proxy,
//! whatever `NO_PROXY` says. A proxy would answer with its own machine's data, or see the credentials.

use std::{
    collections::HashMap,
    env,
    net::IpAddr,
    sync::{Mutex, PoisonError},
};

use aws_smithy_http_client::{
    Connector,
    proxy::ProxyConfig,
    tls::{Provider, rustls_provider::CryptoMode},
};
use aws_smithy_runtime_api::client::{
    http::{
        HttpConnector, HttpConnectorFuture, HttpConnectorSettings, SharedHttpClient,
        SharedHttpConnector, http_client_fn,
    },
    orchestrator::HttpRequest,
};
use url::{Host, Url};

/// The SDK's default provider would link a second crypto library.
const TLS: Provider = Provider::Rustls(CryptoMode::Ring);
const PROXY_VARIABLES: [&str; 6] = [
    "HTTPS_PROXY",
    "https_proxy",
    "HTTP_PROXY",
    "http_proxy",
    "ALL_PROXY",
    "all_proxy",
];
/// Every request to the instance metadata service has one of these, at whatever endpoint it is configured.
const METADATA_HEADERS: [&str; 2] = [
    "x-aws-ec2-metadata-token",
    "x-aws-ec2-metadata-token-ttl-seconds",
];

/// The HTTP client for the AWS SDK.
pub fn network() -> SharedHttpClient {
    if !has_proxy() {
        return aws_smithy_http_client::Builder::new()
            .tls_provider(TLS)
            .build_https();
    }
    // The SDK asks for a connector before each request, and a connector owns its pool of connections.
    let connectors = Mutex::new(HashMap::new());
    http_client_fn(move |settings, _| {
        let mut connectors = connectors.lock().unwrap_or_else(PoisonError::into_inner);
        let timeouts = (settings.connect_timeout(), settings.read_timeout());
        connectors
            .entry(timeouts)
            .or_insert_with(|| connector(settings))
            .clone()
    })
}

/// A new pool of connections with these timeouts.
pub(crate) fn connector(settings: &HttpConnectorSettings) -> SharedHttpConnector {
    let through = |proxy| {
        Connector::builder()
            .connector_settings(settings.clone())
            .proxy_config(proxy)
            .tls_provider(TLS)
            .build()
    };
    let direct = through(ProxyConfig::disabled());
    if has_proxy() {
        SharedHttpConnector::new(Router {
            direct,
            proxied: through(ProxyConfig::from_env()),
        })
    } else {
        SharedHttpConnector::new(direct)
    }
}

fn has_proxy() -> bool {
    PROXY_VARIABLES
        .iter()
        .any(|name| env::var_os(name).is_some_and(|value| !value.is_empty()))
}

#[derive(Debug)]
struct Router {
    direct: Connector,
    proxied: Connector,
}

impl HttpConnector for Router {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let is_metadata = METADATA_HEADERS
            .iter()
            .any(|name| request.headers().contains_key(*name));
        if is_metadata || is_on_this_link(request.uri()) {
            self.direct.call(request)
        } else {
            self.proxied.call(request)
        }
    }
}

/// Whether a URL names loopback, or an address at which EC2, ECS or EKS hand out credentials.
fn is_on_this_link(url: &str) -> bool {
    let Ok(url) = Url::parse(url) else {
        return false;
    };
    let address = match url.host() {
        Some(Host::Ipv4(address)) => IpAddr::V4(address),
        Some(Host::Ipv6(address)) => address.to_canonical(),
        Some(Host::Domain(name)) => {
            return name.trim_end_matches('.').rsplit('.').next() == Some("localhost");
        }
        None => return false,
    };
    address.is_loopback()
        || match address {
            IpAddr::V4(address) => address.is_link_local(),
            IpAddr::V6(address) => matches!(address.segments(), [0xfd00, 0xec2, ..]),
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_credential_endpoints_are_never_proxied() {
        let direct = "127.0.0.1:9000 localhost [::1] 169.254.169.254 169.254.170.2 [fd00:ec2::254] [fd00:ec2::23]";
        for (hosts, expected) in [
            (direct, true),
            (
                "s3.amazonaws.com localhost.example 10.0.0.1 [fd00::1]",
                false,
            ),
        ] {
            for host in hosts.split(' ') {
                assert_eq!(
                    is_on_this_link(&format!("http://{host}/a")),
                    expected,
                    "{host}"
                );
            }
        }
    }
}
