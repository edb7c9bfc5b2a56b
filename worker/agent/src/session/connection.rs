//! Connections to coordinators.

use std::{
    fs,
    future::Future,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, SystemTime},
};

use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use crate::{config::Config, files, outage};

/// Time to connect, TLS included.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval of keep-alive pings on a silent connection, and the timeout for their answers.
const KEEP_ALIVE: Duration = Duration::from_secs(3);

/// A call beside the session's stream is given up and made again after this long.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A failure to connect.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// A URL or a certificate that can't be used.
    #[error("the key `endpoints`, `ca`, `cert` or `key` can't be used: {0}")]
    Settings(#[source] tonic::transport::Error),
    /// The endpoint doesn't answer.
    #[error("no connection to {endpoint}: {source}")]
    Unreachable {
        /// URL that was tried.
        endpoint: String,
        /// The transport's error.
        source: tonic::transport::Error,
    },
}

/// The coordinators' endpoints, configured with the current certificate.
#[derive(Debug)]
struct Endpoints {
    /// The time when the files of authorities, certificate and key were written.
    written: [Option<SystemTime>; 3],
    all: Vec<Endpoint>,
}

/// A connection to one coordinator.
#[derive(Debug, Clone)]
pub struct Connection {
    pub channel: Channel,
    /// The coordinator's URL.
    pub url: String,
}

/// The coordinators, and which of them is asked next.
#[derive(Debug)]
pub struct Coordinators {
    urls: Vec<String>,
    /// The HTTP/2 flow-control windows of one call and of the connection, in bytes.
    windows: Option<(u32, u32)>,
    files: client::CertificateFiles,
    endpoints: Mutex<Endpoints>,
    next: AtomicUsize,
    /// The connection for the session's stream.
    session: Mutex<Option<Connection>>,
    /// The connection for all other calls.
    calls: Mutex<Option<Channel>>,
}

impl Coordinators {
    /// Checks the settings; connects to nothing yet. `spread` decides which coordinator is asked first.
    pub fn new(config: &Config, spread: u64) -> Result<Self, ConnectError> {
        let urls = config.endpoints.clone();
        let files = config.files.clone();
        let all = endpoints(
            &urls,
            &config.ca_pem,
            &config.cert_pem,
            &config.key_pem,
            None,
        )
        .map_err(ConnectError::Settings)?;
        let next = AtomicUsize::new(spread as usize % all.len());
        let endpoints = Mutex::new(Endpoints {
            written: written(&files),
            all,
        });
        Ok(Self {
            urls,
            windows: None,
            files,
            endpoints,
            next,
            session: Mutex::new(None),
            calls: Mutex::new(None),
        })
    }

    /// Sets the flow-control windows, in bytes per call and per connection, so that a call whose answer isn't read
    /// blocks no other.
    pub fn with_window(mut self, stream: u32, connection: u32) -> Self {
        self.windows = Some((stream, connection));
        // This forces the endpoints to be rebuilt with the new windows.
        self.endpoints
            .get_mut()
            .expect("nothing panics under this lock")
            .written = [None; 3];
        self
    }

    /// The endpoints, rebuilt when the certificate files change. Unusable files may be half written and are ignored.
    fn endpoints(&self) -> Vec<Endpoint> {
        let mut known = self
            .endpoints
            .lock()
            .expect("nothing panics under this lock");
        let written = written(&self.files);
        if written != known.written {
            let read = |path| files::read_named(path).and_then(files::text).ok();
            let pems = (
                read(&self.files.ca),
                read(&self.files.cert),
                read(&self.files.key),
            );
            if let (Some(ca), Some(cert), Some(key)) = pems
                && let Ok(all) = endpoints(&self.urls, &ca, &cert, &key, self.windows)
            {
                *known = Endpoints { written, all };
            }
        }
        known.all.clone()
    }

    /// The connection for the session's stream: the same as before, so that a change of leader costs no handshake;
    /// with `elsewhere` a new one, to another coordinator.
    pub async fn session_channel(&self, elsewhere: bool) -> Result<Connection, ConnectError> {
        let kept = self
            .session
            .lock()
            .expect("nothing panics under this lock")
            .take();
        let usable = if elsewhere {
            // The old connection is closed before the new one is made.
            drop(kept);
            None
        } else {
            kept
        };

        let connection = match usable {
            Some(connection) => connection,
            None => self.connect(elsewhere).await?,
        };
        self.keep(connection.clone());
        Ok(connection)
    }

    /// A new connection; to another coordinator than the last time with `elsewhere`.
    async fn connect(&self, elsewhere: bool) -> Result<Connection, ConnectError> {
        let index = if elsewhere {
            self.next.fetch_add(1, Ordering::Relaxed) + 1
        } else {
            self.next.load(Ordering::Relaxed)
        };
        let endpoints = self.endpoints();
        let endpoint = &endpoints[index % endpoints.len()];

        let url = endpoint.uri().to_string();
        match endpoint.connect().await {
            Ok(channel) => Ok(Connection { channel, url }),
            Err(source) => Err(ConnectError::Unreachable {
                endpoint: url,
                source,
            }),
        }
    }

    /// Connects to `url`, if it is a configured coordinator other than `here`.
    pub async fn elsewhere(&self, url: &str, here: &str) -> Option<Connection> {
        let endpoints = self.endpoints();
        let endpoint = endpoints
            .iter()
            .find(|endpoint| same(&endpoint.uri().to_string(), url))?;
        if same(url, here) {
            return None;
        }

        match endpoint.connect().await {
            Ok(channel) => Some(Connection {
                channel,
                url: endpoint.uri().to_string(),
            }),
            Err(failure) => {
                tracing::debug!(url, "no connection: {failure}");
                None
            }
        }
    }

    /// The next stream of the session goes over this connection.
    pub fn keep(&self, connection: Connection) {
        *self.session.lock().expect("nothing panics under this lock") = Some(connection);
    }

    /// A connection for calls beside the session's stream; kept until [`Self::discard`].
    pub async fn channel(&self) -> Result<Channel, ConnectError> {
        if let Some(channel) = self
            .calls
            .lock()
            .expect("nothing panics under this lock")
            .clone()
        {
            return Ok(channel);
        }

        let elsewhere = false;
        let channel = self.connect(elsewhere).await?.channel;
        *self.calls.lock().expect("nothing panics under this lock") = Some(channel.clone());
        Ok(channel)
    }

    /// The connection for calls was no good: the next one goes elsewhere.
    pub fn discard(&self) {
        self.next.fetch_add(1, Ordering::Relaxed);
        *self.calls.lock().expect("nothing panics under this lock") = None;
    }
}

fn written(files: &client::CertificateFiles) -> [Option<SystemTime>; 3] {
    [&files.ca, &files.cert, &files.key]
        .map(|path| fs::metadata(path).and_then(|file| file.modified()).ok())
}

fn endpoints(
    urls: &[String],
    ca_pem: &str,
    cert_pem: &str,
    key_pem: &str,
    windows: Option<(u32, u32)>,
) -> Result<Vec<Endpoint>, tonic::transport::Error> {
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(ca_pem))
        .identity(Identity::from_pem(cert_pem, key_pem));
    let endpoint = |url: &String| {
        let endpoint = Endpoint::from_shared(url.clone())?
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .keep_alive_while_idle(true)
            .tls_config(tls.clone())?;
        Ok(match windows {
            Some((stream, all)) => endpoint
                .initial_stream_window_size(stream)
                .initial_connection_window_size(all),
            None => endpoint,
        })
    };
    urls.iter().map(endpoint).collect()
}

fn same(one: &str, other: &str) -> bool {
    one.trim_end_matches('/') == other.trim_end_matches('/')
}

/// A call that failed for good.
#[derive(Debug)]
pub struct RefusedError(pub tonic::Status);

impl RefusedError {
    /// Converts the refusal into an attempt's stage-in failure.
    pub fn failure(&self, subject: &str) -> worker_core::AttemptError {
        let retryable = passing(&self.0);
        let detail = format!("{subject}: {}", self.0.message());
        worker_core::AttemptError {
            cause: proto::v1::Cause::StageIn,
            detail,
            retryable,
        }
    }
}

impl Coordinators {
    /// Makes a call, again and elsewhere while nobody can answer it, until the outage timeout.
    pub async fn call<T, F>(&self, call: impl Fn(Channel) -> F) -> Result<T, RefusedError>
    where
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        let once = || async {
            let answer = match self.channel().await {
                Ok(channel) => tokio::time::timeout(CALL_TIMEOUT, call(channel))
                    .await
                    .unwrap_or_else(|_| {
                        Err(tonic::Status::deadline_exceeded(
                            "the call to the coordinator timed out",
                        ))
                    }),
                Err(failure) => Err(tonic::Status::unavailable(failure.to_string())),
            };
            if answer.as_ref().is_err_and(passing) {
                self.discard();
            }
            answer
        };
        let is_outage = |status: &tonic::Status| {
            passing(status).then(|| format!("coordinator: {}", status.message()))
        };
        outage::retry(once, is_outage)
            .await
            .map(tonic::Response::into_inner)
            .map_err(RefusedError)
    }
}

/// A request in the name of an attempt, which has the rights of its job's submitter.
pub fn request_of<T>(attempt: worker_core::Key, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    let name = proto::inside::attempt_text(&attempt.into())
        .parse()
        .expect("digits and dots");
    request
        .metadata_mut()
        .insert(proto::inside::ATTEMPT_HEADER, name);
    request
}

/// Whether another try may succeed. `UNAUTHENTICATED` is one coordinator's verdict on one connection, and its clock
/// may be wrong.
fn passing(status: &tonic::Status) -> bool {
    use tonic::Code;
    matches!(
        status.code(),
        Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Aborted
            | Code::ResourceExhausted
            | Code::Unknown
            | Code::Cancelled
            | Code::Unauthenticated
    )
}
