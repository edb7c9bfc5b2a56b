//! A file from an address that a user has named, over TLS.
//!
//! *Invariant*: a connection goes to a public address alone, so that a user reaches neither this machine, nor its metadata
//! service, nor its private network. The address that is checked is the one that is connected to, for each redirect anew.
//! The only exceptions are the [`Origin`]s that an operator has named.

mod origin;

use std::{io, net::IpAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::{
    Request, Response, StatusCode, Uri,
    body::{Body, Incoming},
    client::conn::http1::{self, SendRequest},
    header::{
        ACCEPT, AUTHORIZATION, CONTENT_RANGE, ETAG, HOST, HeaderValue, IF_RANGE, LAST_MODIFIED, LOCATION, RANGE,
        USER_AGENT, WWW_AUTHENTICATE,
    },
};
use hyper_rustls::ConfigBuilderExt;
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, crypto::ring, pki_types::ServerName};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, lookup_host},
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_rustls::TlsConnector;

use crate::innermost;
pub use origin::Origin;

const REDIRECTS: usize = 5;
/// The most consecutive tries to resume a broken body without receiving a byte.
const RESUMES: u32 = 4;
/// The pause before the first of these tries; each further one is four times as long.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// Timeout for connecting to one of a host's addresses.
const CONNECT: Duration = Duration::from_secs(10);
/// Timeout for a response's headers, and between two pieces of its body.
const SILENCE: Duration = Duration::from_secs(60);
/// Bytes a second below which, on average, a server is given up.
const SLOWEST: u64 = 32 << 10;

/// The messages of glibc and musl for a host name that doesn't exist; the standard library keeps no error code.
const UNKNOWN_HOST: [&str; 2] = ["Name or service not known", "Name does not resolve"];

/// The failure of a download.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The URL, or a redirect's target, is not a valid HTTPS URL.
    #[error("the URL or a redirect is not of the form https://HOST/PATH")]
    Address,
    /// The host has no public address.
    #[error(
        "{0} is not on the public internet; copy the file to S3, or have the server listed in the worker's `input_servers`"
    )]
    NotPublic(String),
    /// There are too many redirects, perhaps in a loop.
    #[error("more than {REDIRECTS} redirects")]
    Redirects,
    /// The response is neither the file nor a redirect.
    #[error("the server answers with status {0}")]
    Status(StatusCode),
    /// The server that was asked, not one that it redirects to, wants credentials.
    #[error("the server answers with status 401 Unauthorized")]
    Unauthorized {
        /// The response's `WWW-Authenticate` header.
        challenge: String,
    },
    /// The file exceeds the caller's limit, given in bytes.
    #[error("it has more than the {} MiB that there is room for; copy it to S3 and stage it from there", .0 >> 20)]
    Long(u64),
    /// The server is silent, or sends too slowly.
    #[error("the server is too slow")]
    Slow,
    /// The name lookup, the connection or TLS failed.
    #[error("{0}")]
    Network(#[from] io::Error),
    /// The server broke off, or speaks no HTTP.
    #[error("{}", innermost(.0))]
    Http(#[from] hyper::Error),
}

impl Failure {
    /// Whether another try may fare better.
    pub fn may_pass(&self) -> bool {
        match self {
            Self::Address | Self::NotPublic(_) | Self::Redirects | Self::Long(_) | Self::Unauthorized { .. } => false,
            Self::Status(status) => status.is_server_error() || matches!(status.as_u16(), 408 | 429),
            // TLS reports a certificate that it doesn't trust as invalid data.
            Self::Network(error) => error.kind() != io::ErrorKind::InvalidData,
            Self::Slow | Self::Http(_) => true,
        }
    }

    /// Whether the server is away for now, so that waiting may help. A host name that DNS denies is usually a typo.
    pub fn is_outage(&self) -> bool {
        let is_unknown = |error: &io::Error| UNKNOWN_HOST.iter().any(|text| error.to_string().contains(text));
        self.may_pass() && !matches!(self, Self::Network(error) if is_unknown(error))
    }
}

/// A download in progress. The caller checks its content: a server that names no version may have another file
/// after a break.
pub struct Download {
    way: Way,
    body: Incoming,
    /// The value of `If-Range`.
    version: Option<HeaderValue>,
    length: Option<u64>,
    received: u64,
    most_bytes: u64,
    resumes: u32,
    began: Instant,
}

/// The options of a download.
#[derive(Default)]
pub struct Options {
    /// The value of `Accept`.
    pub accept: Option<&'static str>,
    /// The value of `Authorization`; it follows no redirect to another server.
    pub authorization: Option<String>,
    /// Servers that may have private addresses, or do without TLS.
    pub private: Vec<Origin>,
}

struct Way {
    url: String,
    options: Options,
    /// The TLS connector; without one, this machine's certificate authorities are trusted.
    tls: Option<TlsConnector>,
    admits: fn(IpAddr) -> bool,
}

impl Download {
    /// Asks for a file of at most `most_bytes`, trusting this machine's certificate authorities.
    pub async fn begin_with(url: &str, most_bytes: u64, options: Options) -> Result<Self, Failure> {
        Self::by(Way { url: url.to_owned(), options, tls: None, admits: is_public }, most_bytes).await
    }

    async fn by(way: Way, most_bytes: u64) -> Result<Self, Failure> {
        let (head, body) = way.open(0, None).await?.into_parts();
        // A weak tag allows no condition, not even one by date (RFC 9110, 13.1.5).
        let version = head.headers.get(ETAG).or(head.headers.get(LAST_MODIFIED));
        let version = version.filter(|version| !version.as_bytes().starts_with(b"W/")).cloned();
        let length = body.size_hint().exact();
        if length.is_some_and(|length| length > most_bytes) {
            return Err(Failure::Long(most_bytes));
        }
        Ok(Self { way, body, version, length, received: 0, most_bytes, resumes: 0, began: Instant::now() })
    }

    /// The file's size in bytes, if the server announced it.
    pub fn length(&self) -> Option<u64> {
        self.length
    }

    /// The next bytes; `None` at the end.
    pub async fn more(&mut self) -> Result<Option<Bytes>, Failure> {
        loop {
            let broken = match timeout_at(self.earned().min(Instant::now()) + SILENCE, self.body.frame()).await {
                Ok(None) => return Ok(None),
                Ok(Some(Ok(frame))) => {
                    let Ok(bytes) = frame.into_data() else { continue };
                    self.received += bytes.len() as u64;
                    self.resumes = 0;
                    return if self.received > self.most_bytes {
                        Err(Failure::Long(self.most_bytes))
                    } else {
                        Ok(Some(bytes))
                    };
                }
                Ok(Some(Err(error))) => Failure::Http(error),
                Err(_) => Failure::Slow,
            };
            self.body = self.resume().await.ok_or(broken)?;
        }
    }

    /// The time at which the slowest acceptable server would have sent the bytes received so far.
    fn earned(&self) -> Instant {
        self.began + Duration::from_secs(self.received / SLOWEST)
    }

    /// The rest of the same file; `None` if the server stays away, is too slow, knows no ranges or has another file by now.
    async fn resume(&mut self) -> Option<Incoming> {
        while self.resumes < RESUMES && Instant::now() < self.earned() + SILENCE {
            sleep(FIRST_PAUSE * 4_u32.pow(self.resumes)).await;
            self.resumes += 1;
            match self.way.open(self.received, self.version.as_ref()).await {
                Ok(response) => return Some(response.into_body()),
                Err(failure) if failure.may_pass() => {}
                Err(_) => break,
            }
        }
        None
    }
}

impl Way {
    /// Requests this version of the file from byte `from` on, following redirects.
    async fn open(&self, from: u64, version: Option<&HeaderValue>) -> Result<Response<Incoming>, Failure> {
        let mut url = self.url.clone();
        for _ in 0..=REDIRECTS {
            let is_private = self.options.private.iter().any(|origin| origin.covers(&url));
            let uri = crate::parse(&url).ok().filter(|uri| is_private || has_tls(uri)).ok_or(Failure::Address)?;
            let response =
                timeout(SILENCE, self.get(&uri, from, version, is_private)).await.map_err(|_| Failure::Slow)??;
            let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
            let resumed = header(CONTENT_RANGE).is_some_and(|range| range.starts_with(&format!("bytes {from}-")));
            match (response.status(), header(LOCATION)) {
                (StatusCode::OK, _) if from == 0 => return Ok(response),
                (StatusCode::PARTIAL_CONTENT, _) if resumed => return Ok(response),
                (status, Some(location)) if status.is_redirection() => url = joined(&uri, location),
                (StatusCode::UNAUTHORIZED, _) if self.is_first_server(&uri) => {
                    return Err(Failure::Unauthorized {
                        challenge: header(WWW_AUTHENTICATE).unwrap_or_default().to_owned(),
                    });
                }
                (status, _) => return Err(Failure::Status(status)),
            }
        }
        Err(Failure::Redirects)
    }

    fn is_first_server(&self, uri: &Uri) -> bool {
        crate::parse(&self.url)
            .is_ok_and(|first| first.scheme() == uri.scheme() && first.authority() == uri.authority())
    }

    async fn get(
        &self,
        uri: &Uri,
        from: u64,
        version: Option<&HeaderValue>,
        is_private: bool,
    ) -> Result<Response<Incoming>, Failure> {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let stream = self.connect(host, port(uri), is_private).await?;
        let mut sender = if has_tls(uri) {
            let name = ServerName::try_from(host.to_owned()).map_err(|_| Failure::Address)?;
            handshake(self.tls.clone().map_or_else(native_tls, Ok)?.connect(name, stream).await?).await?
        } else {
            handshake(stream).await?
        };
        let mut request = Request::get(uri.path_and_query().map_or("/", |path| path.as_str()))
            .header(HOST, authority(uri))
            .header(USER_AGENT, "millgrid");
        if let Some(accept) = self.options.accept {
            request = request.header(ACCEPT, accept);
        }
        if let Some(authorization) = self.options.authorization.as_ref().filter(|_| self.is_first_server(uri)) {
            request = request.header(AUTHORIZATION, authorization);
        }
        if from > 0 {
            request = request.header(RANGE, format!("bytes={from}-"));
            if let Some(version) = version {
                request = request.header(IF_RANGE, version.clone());
            }
        }
        Ok(sender.send_request(request.body(Empty::<Bytes>::new()).map_err(|_| Failure::Address)?).await?)
    }

    async fn connect(&self, host: &str, port: u16, is_private: bool) -> Result<TcpStream, Failure> {
        let mut failure = Failure::NotPublic(host.to_owned());
        for address in lookup_host((host, port)).await?.filter(|address| is_private || (self.admits)(address.ip())) {
            failure = match timeout(CONNECT, TcpStream::connect(address)).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => error.into(),
                Err(_) => io::Error::from(io::ErrorKind::TimedOut).into(),
            };
        }
        Err(failure)
    }
}

fn native_tls() -> io::Result<TlsConnector> {
    let config = ClientConfig::builder_with_provider(ring::default_provider().into())
        .with_safe_default_protocol_versions()
        .expect("the provider has ciphers for these versions");
    Ok(Arc::new(config.with_native_roots()?.with_no_client_auth()).into())
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> hyper::Result<SendRequest<Empty<Bytes>>> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // The connection's task ends with the response's body.
    tokio::spawn(connection);
    Ok(sender)
}

fn has_tls(uri: &Uri) -> bool {
    uri.scheme_str() == Some("https")
}

fn port(uri: &Uri) -> u16 {
    uri.port_u16().unwrap_or(if has_tls(uri) { 443 } else { 80 })
}

fn authority(uri: &Uri) -> &str {
    uri.authority().map_or("", |authority| authority.as_str())
}

/// The target URL of a redirect from `base`.
fn joined(base: &Uri, location: &str) -> String {
    let scheme = base.scheme_str().unwrap_or("https");
    if location.split(['/', '?']).next().is_some_and(|first| first.contains(':')) {
        location.to_owned()
    } else if location.starts_with("//") {
        format!("{scheme}:{location}")
    } else if location.starts_with('/') {
        format!("{scheme}://{}{location}", authority(base))
    } else {
        format!("{scheme}://{}{}/{location}", authority(base), base.path().rsplit_once('/').unwrap_or_default().0)
    }
}

/// Whether an address is public. This excludes IANA's special-purpose addresses for one machine or network (RFC 6890),
/// and all forms of IPv6 that carry an IPv4 address.
fn is_public(address: IpAddr) -> bool {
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

#[cfg(test)]
mod tests;
