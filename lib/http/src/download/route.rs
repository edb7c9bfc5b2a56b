//! Decides whether a URL may be requested, and by which client.
//!
//! A host name is checked by the resolver of the client that connects, so DNS can't give the check and the connection
//! different answers. IP addresses never reach a resolver, and are checked before the request.

use std::{
    fmt, io,
    net::{IpAddr, SocketAddr},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use reqwest::{
    Client, ClientBuilder, Request, Response,
    dns::{Addrs, Name, Resolve, Resolving},
};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::lookup_host;
use url::Url;

use super::{DownloadError, Origin};
use crate::{address_of, has_tls, transport};

/// Timeout for connecting to a host, including TLS.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// An HTTP proxy for downloads.
#[derive(Clone)]
pub struct Proxy(reqwest::Proxy);

impl Proxy {
    /// Parses `http://[USER:PASSWORD@]HOST[:PORT]`, or the same with `https`.
    pub fn parse(text: &str) -> Option<Self> {
        let url = Url::parse(text)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https") && url.path() == "/")?;
        reqwest::Proxy::all(url).ok().map(Self)
    }
}

/// The URL may contain a password.
impl fmt::Debug for Proxy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Proxy")
    }
}

/// The resolver's error for a host without a public address.
#[derive(Debug, thiserror::Error)]
#[error("{0} has no public address")]
pub(super) struct PrivateAddressError(pub String);

/// The operator's rules, and the clients that enforce them.
#[derive(Debug)]
pub(super) struct Routes {
    private: Vec<Origin>,
    proxy: Option<Proxy>,
    pub(super) is_public: fn(IpAddr) -> bool,
    pub(super) load_tls: fn() -> io::Result<ClientConfig>,
    clients: Mutex<Option<Clients>>,
}

#[derive(Debug, Clone)]
struct Clients {
    /// Connects to public addresses only.
    public: Client,
    /// Connects to any address.
    private: Client,
    proxied: Option<Client>,
}

impl Default for Routes {
    fn default() -> Self {
        Self::new(Vec::new(), None)
    }
}

impl Routes {
    pub fn new(private: Vec<Origin>, proxy: Option<Proxy>) -> Self {
        Self {
            private,
            proxy,
            is_public,
            load_tls: transport::native_tls,
            clients: Mutex::default(),
        }
    }

    pub fn is_private(&self, url: &Url) -> bool {
        self.private.iter().any(|origin| origin.includes(url))
    }

    /// The client for one request to `url`.
    pub async fn client(&self, url: &Url) -> Result<Client, DownloadError> {
        let is_private = self.is_private(url);
        if !is_private && !has_tls(url) {
            return Err(DownloadError::Address);
        }
        let Clients {
            public,
            private,
            proxied,
        } = self.clients(url)?;
        let is_inward = match (address_of(url), url.domain()) {
            (Some(address), _) => !(self.is_public)(address),
            // The proxy chooses the address, so all must be public. Where only the proxy can resolve names, it decides.
            (None, Some(name)) if proxied.is_some() => lookup_host((name, 0))
                .await
                .is_ok_and(|mut all| all.any(|one| !(self.is_public)(one.ip()))),
            (None, _) => false,
        };
        match proxied {
            _ if is_inward && !is_private => Err(DownloadError::NotPublic(
                url.host_str().unwrap_or_default().to_owned(),
            )),
            Some(proxied) if !is_inward => Ok(proxied),
            _ => Ok(if is_private { private } else { public }),
        }
    }

    /// Sends a request. After a TLS failure the certificate authorities are read again, so that a new one needs no restart.
    pub async fn execute(
        &self,
        client: &Client,
        request: Request,
    ) -> Result<Response, DownloadError> {
        let response = transport::execute(client, request)
            .await
            .map_err(DownloadError::from);
        if matches!(&response, Err(DownloadError::Network(error)) if error.kind() == io::ErrorKind::InvalidData)
        {
            *self.cached() = None;
        }
        response
    }

    fn clients(&self, url: &Url) -> io::Result<Clients> {
        let mut cached = self.cached();
        if let Some(clients) = &*cached {
            return Ok(clients.clone());
        }
        match (self.load_tls)() {
            Ok(tls) => Ok(cached.insert(self.build(&tls)).clone()),
            Err(_) if !has_tls(url) => Ok(self.build(&transport::tls_with(RootCertStore::empty()))),
            Err(error) => Err(error),
        }
    }

    fn build(&self, tls: &ClientConfig) -> Clients {
        let builder = || -> ClientBuilder {
            transport::builder(tls)
                .no_proxy()
                .connect_timeout(CONNECT_TIMEOUT)
        };
        Clients {
            public: transport::build(builder().dns_resolver(PublicResolver(self.is_public))),
            private: transport::build(builder()),
            proxied: self
                .proxy
                .clone()
                .map(|Proxy(proxy)| transport::build(builder().proxy(proxy))),
        }
    }

    fn cached(&self) -> MutexGuard<'_, Option<Clients>> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Resolves a name to its public addresses.
struct PublicResolver(fn(IpAddr) -> bool);

impl Resolve for PublicResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let is_public = self.0;
        let host = name.as_str().to_owned();
        Box::pin(async move {
            let public: Vec<SocketAddr> = lookup_host((host.as_str(), 0))
                .await?
                .filter(|address| is_public(address.ip()))
                .collect();
            if public.is_empty() {
                return Err(PrivateAddressError(host).into());
            }
            Ok(Box::new(public.into_iter()) as Addrs)
        })
    }
}

/// Whether an address is public. This excludes IANA's special-purpose addresses for one machine or network (RFC 6890),
/// and all forms of IPv6 that carry an IPv4 address.
pub(super) fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => !matches!(
            address.octets(),
            [0 | 10 | 127 | 224..=255, ..]
                | [100, 64..=127, ..]
                | [169, 254, ..]
                | [172, 16..=31, ..]
                | [192, 168, ..]
                | [192, 0, 0, _]
                | [198, 18 | 19, ..]
        ),
        IpAddr::V6(address) => match address.segments() {
            [0x2001, 0..0x200, ..] | [0x2002, ..] => false,
            [first, ..] => (0x2000..0x4000).contains(&first),
        },
    }
}
