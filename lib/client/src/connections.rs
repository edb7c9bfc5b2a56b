//! One lazily opened connection for each endpoint, and the endpoint that last worked.

use std::{
    fs::File,
    os::fd::AsRawFd,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use proto::inside::TOKEN_HEADER;
use tokio::{sync::Mutex, time::Instant};
use tonic::{
    Request, Status, Streaming,
    metadata::AsciiMetadataValue,
    service::{Interceptor, interceptor::InterceptedService},
    transport::{self, Endpoint},
};

use crate::{
    activity::{Activity, MAX_REPLY_TIMEOUT, MIN_REPLY_TIMEOUT, PING_INTERVAL},
    cluster_pin::ClusterPin,
    credentials::{Credentials, Pems},
    error::{Error, TryError},
    receipts::ReceiptExchange,
    routes::{self, Dialled, ProxyRoute},
    settings::Settings,
};

/// Pings only provoke signs of life. [`crate::socket::WatchedSocket`] decides when a connection is dead.
const PING_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The unread bytes that one stream and one connection may have on their way: 200 Mbit/s for a stream at 100 ms.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

const USER_AGENT: &str = concat!("millgrid/", env!("CARGO_PKG_VERSION"));

/// The scheme of a worker's socket, for its tasks.
const SOCKET: &str = "unix:";

/// A connection that generated clients can use.
pub type Channel = InterceptedService<transport::Channel, Token>;

/// The token that a task sends to its worker with each call; `None` for other callers.
#[derive(Clone)]
pub struct Token(Option<AsciiMetadataValue>);

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert(TOKEN_HEADER, token.clone());
        }
        Ok(request)
    }
}

/// The endpoints of a grid.
pub(crate) struct Connections {
    slots: Vec<Slot>,
    good: AtomicUsize,
    /// The wait for each step of the next handshake. It doubles when that is too short, since the line may be slow.
    reply_timeout_ms: AtomicU64,
    cluster_pin: ClusterPin,
    credentials: Credentials,
    has_certificate: bool,
}

struct Slot {
    url: String,
    endpoint: Endpoint,
    proxy_route: Option<ProxyRoute>,
    token: Token,
    /// The socket's directory. The socket is addressed through this descriptor, as its full path may be too long.
    _folder: Option<File>,
    latest: Mutex<LatestDial>,
}

/// The outcome of the latest attempt to connect to an endpoint, which its callers share.
enum LatestDial {
    None,
    Open {
        connection: Connection,
        /// The certificates that it was made with.
        pems: Arc<Pems>,
    },
    Failed {
        at: Instant,
        trouble: TryError,
    },
}

/// A connection that was alive when it was given out.
#[derive(Clone)]
pub struct Connection {
    /// The channel, usable by any generated client.
    pub channel: Channel,
    /// URL of the coordinator behind it.
    pub endpoint: String,
    pub(crate) slot: usize,
    pub(crate) activity: Arc<Activity>,
    _receipts: Option<Arc<ReceiptExchange>>,
}

/// A stream of messages from a coordinator, and the connection to discard if it breaks.
pub(crate) struct ServerStream<T> {
    pub(crate) connection: Connection,
    pub(crate) messages: Streaming<T>,
}

impl Connections {
    /// Checks the settings; connects to nothing yet.
    pub(crate) fn new(settings: &Settings) -> Result<Self, Error> {
        if settings.endpoints.is_empty() {
            return Err(Error::Settings {
                field: "endpoints",
                problem: "none is given".to_owned(),
            });
        }
        let credentials = Credentials::new(settings);
        let pems = credentials.current();
        let slots = settings
            .endpoints
            .iter()
            .map(|url| Slot::new(url, settings, &pems))
            .collect::<Result<Vec<_>, _>>()?;
        // A random first endpoint spreads callers over the coordinators; each of them accepts every call.
        let good = AtomicUsize::new(u64::from_le_bytes(crate::random()) as usize % slots.len());
        Ok(Self {
            slots,
            good,
            reply_timeout_ms: AtomicU64::new(MIN_REPLY_TIMEOUT.as_millis() as u64),
            credentials,
            cluster_pin: ClusterPin::new(settings),
            has_certificate: !settings.cert_pem.is_empty(),
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    /// The endpoint that was good last, or whose turn it is.
    pub(crate) fn good(&self) -> usize {
        self.good.load(Ordering::Relaxed)
    }

    /// The certificates that the next connection uses.
    pub(crate) fn pems(&self) -> Arc<Pems> {
        self.credentials.current()
    }

    /// The holder of the certificate in the files, if that is another user than this client.
    pub(crate) fn other_user(&self) -> Option<String> {
        self.credentials.other_user()
    }

    /// The URL of an endpoint.
    pub(crate) fn url(&self, slot: usize) -> &str {
        &self.slots[slot].url
    }

    /// A connection to an endpoint: the shared one, or a new one if there is none or the certificates have changed.
    pub(crate) async fn get(&self, index: usize) -> Result<Connection, TryError> {
        let asked = Instant::now();
        // Held while connecting, so that a hundred callers make one attempt.
        let mut latest = self.slots[index].latest.lock().await;

        // A channel connects again by itself, but without receipts, and with the certificate that it began with.
        let current_pems = self.credentials.current();
        match &*latest {
            LatestDial::Open { connection, pems }
                if *pems == current_pems && !connection.activity.is_closed() =>
            {
                return Ok(connection.clone());
            }
            LatestDial::Failed { at, trouble } if *at > asked => return Err(trouble.clone()),
            _ => *latest = LatestDial::None,
        }

        let reply_timeout = Duration::from_millis(self.reply_timeout_ms.load(Ordering::Relaxed));
        let started = Instant::now();
        match self.open(index, &current_pems, reply_timeout).await {
            Ok((connection, may_share)) => {
                self.set_reply_timeout(connection.activity.reply_timeout());
                if may_share {
                    *latest = LatestDial::Open {
                        connection: connection.clone(),
                        pems: current_pems,
                    };
                }
                Ok(connection)
            }
            Err(trouble) => {
                if started.elapsed() >= reply_timeout {
                    self.set_reply_timeout(2 * reply_timeout);
                }
                *latest = LatestDial::Failed {
                    at: Instant::now(),
                    trouble: trouble.clone(),
                };
                Err(trouble)
            }
        }
    }

    /// A new connection, and whether callers may share it. A coordinator that has no cluster yet must be checked again.
    async fn open(
        &self,
        index: usize,
        pems: &Arc<Pems>,
        reply_timeout: Duration,
    ) -> Result<(Connection, bool), TryError> {
        let slot = &self.slots[index];
        let (channel, activity) = slot.connect(pems, reply_timeout).await?;
        let channel = InterceptedService::new(channel, slot.token.clone());

        let mut receipts = None;
        let mut may_share = true;
        if self.checks_cluster(slot) {
            receipts = Some(Arc::new(ReceiptExchange::start(
                channel.clone(),
                activity.clone(),
            )));

            let answer_timeout = reply_timeout.max(activity.reply_timeout());
            may_share = self.cluster_pin.check(&channel, answer_timeout).await?;
        }

        let connection = Connection {
            channel,
            endpoint: slot.url.clone(),
            slot: index,
            activity,
            _receipts: receipts,
        };
        Ok((connection, may_share))
    }

    /// The failure of a try whose call ended before it had a connection.
    pub(crate) fn out_of_time(&self, slot: usize) -> TryError {
        let trouble = TryError::Transport("no connection in time".to_owned());
        match &self.slots[slot].proxy_route {
            Some(route) => route.explain(trouble),
            None => trouble,
        }
    }

    fn set_reply_timeout(&self, timeout: Duration) {
        let timeout_ms = timeout.min(MAX_REPLY_TIMEOUT).as_millis() as u64;
        self.reply_timeout_ms.store(timeout_ms, Ordering::Relaxed);
    }

    /// Whether the endpoint is the socket of the calling task's worker.
    pub(crate) fn is_of_task(&self) -> bool {
        self.slots.iter().all(|slot| slot.url.starts_with(SOCKET))
    }

    /// The cluster check is skipped for a task, whose worker knows its grid, and for a caller without a certificate, who
    /// may only request one.
    fn checks_cluster(&self, slot: &Slot) -> bool {
        let is_task = slot.url.starts_with(SOCKET);
        !is_task && self.has_certificate
    }

    /// Sends the next caller to another endpoint, if this endpoint is still the one that is tried first.
    pub(crate) fn rotate(&self, slot: usize) {
        let next = (slot + 1) % self.slots.len();
        // Another caller may have moved on already; its choice holds.
        let _ = self
            .good
            .compare_exchange(slot, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Forgets a broken connection, and rotates.
    pub(crate) fn discard(&self, connection: &Connection) {
        connection.activity.close();

        // A caller that holds the lock replaces the connection itself, or the next one does.
        if let Ok(mut latest) = self.slots[connection.slot].latest.try_lock()
            && matches!(&*latest, LatestDial::Open { connection, .. } if connection.activity.is_closed())
        {
            *latest = LatestDial::None;
        }

        self.rotate(connection.slot);
    }
}

impl Slot {
    fn new(url: &str, settings: &Settings, pems: &Pems) -> Result<Self, Error> {
        let malformed = |problem: String| Error::Settings {
            field: "endpoints",
            problem,
        };
        if let Some(path) = url.strip_prefix(SOCKET) {
            return Self::of_worker(url, Path::new(path), settings);
        }
        if !url.starts_with("https://") {
            return Err(malformed(format!(
                "`{url}` is not an https URL, e.g. `https://127.0.0.1:7070`"
            )));
        }
        let endpoint = Endpoint::from_shared(url.to_owned())
            .map_err(|error| malformed(format!("`{url}` is not a URL: {error}")))?
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .user_agent(USER_AGENT)
            .and_then(|endpoint| endpoint.tls_config(pems.tls()))
            .map_err(|error| {
                let problem = std::error::Error::source(&error)
                    .map_or(error.to_string(), ToString::to_string);
                Error::Settings {
                    field: "cert",
                    problem: format!("the certificates can't be used: {problem}"),
                }
            })?;

        let host = endpoint.uri().host().unwrap_or_default();
        let proxy = settings
            .proxy
            .clone()
            .filter(|proxy| proxy.applies_to(host));
        Ok(Self {
            proxy_route: proxy.map(ProxyRoute::new),
            ..Self::with(url, endpoint, Token(None), None)
        })
    }

    fn with(url: &str, endpoint: Endpoint, token: Token, folder: Option<File>) -> Self {
        Self {
            url: url.to_owned(),
            endpoint,
            proxy_route: None,
            token,
            _folder: folder,
            latest: Mutex::new(LatestDial::None),
        }
    }

    /// An endpoint for the Unix socket of the calling task's worker.
    fn of_worker(url: &str, path: &Path, settings: &Settings) -> Result<Self, Error> {
        let failed = |problem: String| Error::Settings {
            field: "endpoints",
            problem,
        };
        let (Some(folder), Some(name)) = (
            path.parent(),
            path.file_name().and_then(|name| name.to_str()),
        ) else {
            return Err(failed(format!("`{url}` names no socket")));
        };
        let folder = File::open(folder).map_err(|error| {
            failed(format!("`{url}` can't be reached: {error}; only tasks of that worker can, on its own machine"))
        })?;
        let token = settings
            .task_token
            .parse()
            .ok()
            .filter(|_| !settings.task_token.is_empty());
        let token = token.ok_or_else(|| {
            failed(format!(
                "`{url}` is only for tasks, which authenticate with their task token"
            ))
        })?;
        let endpoint = Endpoint::from_shared(format!(
            "{SOCKET}/proc/self/fd/{}/{name}",
            folder.as_raw_fd()
        ))
        .and_then(|endpoint| endpoint.user_agent(USER_AGENT))
        .map_err(|error| failed(format!("`{url}` can't be used: {error}")))?;
        Ok(Self::with(url, endpoint, Token(Some(token)), Some(folder)))
    }

    async fn connect(
        &self,
        pems: &Arc<Pems>,
        reply_timeout: Duration,
    ) -> Result<Dialled, TryError> {
        if self.url.starts_with(SOCKET) {
            let connected = tokio::time::timeout(reply_timeout, self.endpoint.connect())
                .await
                .map_err(|_| TryError::Transport("no connection in time".to_owned()))?;
            let channel = connected.map_err(|error| TryError::from_transport(&error))?;
            return Ok((channel, Arc::new(Activity::new())));
        }

        match &self.proxy_route {
            Some(route) => route.race(&self.endpoint, pems, reply_timeout).await,
            None => routes::dial(self.endpoint.clone(), pems.clone(), None, reply_timeout).await,
        }
    }
}
