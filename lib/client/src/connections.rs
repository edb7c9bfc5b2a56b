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
use tokio::sync::Mutex;
use tonic::{
    Request, Status, Streaming,
    metadata::AsciiMetadataValue,
    service::{Interceptor, interceptor::InterceptedService},
    transport::{self, Endpoint},
};

use crate::{
    cluster_pin::ClusterPin,
    credentials::{Credentials, Pems},
    error::{Error, TryError},
    settings::Settings,
};

/// Time to connect, TLS included. A coordinator that doesn't shake hands in this time is left for another.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A silent connection is asked for a sign of life this often, and given up when none comes in as much time
/// again: a paused coordinator costs its callers about four seconds.
const KEEP_ALIVE: Duration = Duration::from_secs(2);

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
    cluster_pin: ClusterPin,
    credentials: Credentials,
    has_certificate: bool,
}

struct Slot {
    url: String,
    endpoint: Endpoint,
    token: Token,
    /// The socket's directory. The socket is addressed through this descriptor, as its full path may be too long.
    _folder: Option<File>,
    /// The channel that callers share.
    channel: Mutex<Option<OpenChannel>>,
    /// The generation of the next channel.
    generation: AtomicU64,
}

struct OpenChannel {
    channel: Channel,
    /// Distinguishes it from its slot's other channels, so that discarding a broken one leaves a newer one open.
    generation: u64,
    /// The certificates that it was made with.
    pems: Arc<Pems>,
}

/// A connection that was alive when it was given out.
#[derive(Clone)]
pub struct Connection {
    /// The channel, usable by any generated client.
    pub channel: Channel,
    /// URL of the coordinator behind it.
    pub endpoint: String,
    pub(crate) slot: usize,
    pub(crate) generation: u64,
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

    /// The URL of an endpoint.
    pub(crate) fn url(&self, slot: usize) -> &str {
        &self.slots[slot].url
    }

    /// A connection to an endpoint: the shared one, or a new one if there is none or the certificates have changed.
    pub(crate) async fn get(&self, index: usize) -> Result<Connection, TryError> {
        let slot = &self.slots[index];
        // Held while connecting, so that a hundred callers make one connection.
        let mut shared = slot.channel.lock().await;

        // A channel connects again by itself, but always with the certificate that it began with.
        let pems = self.credentials.current();
        if let Some(open) = shared.as_ref()
            && open.pems == pems
        {
            return Ok(self.connection(index, open));
        }

        let channel = slot.connect(&pems).await?;
        // A coordinator that has no cluster yet must be checked again, so its channel isn't shared.
        let may_share = if self.checks_cluster(slot) {
            self.cluster_pin.check(&channel).await?
        } else {
            true
        };

        let open = OpenChannel {
            channel,
            generation: slot.generation.fetch_add(1, Ordering::Relaxed),
            pems,
        };
        let connection = self.connection(index, &open);
        if may_share {
            *shared = Some(open);
        }
        Ok(connection)
    }

    /// The cluster check is skipped for a task, whose worker knows its grid, and for a caller without a certificate, who
    /// may only request one.
    fn checks_cluster(&self, slot: &Slot) -> bool {
        let is_task = slot.url.starts_with(SOCKET);
        !is_task && self.has_certificate
    }

    fn connection(&self, slot: usize, open: &OpenChannel) -> Connection {
        Connection {
            channel: open.channel.clone(),
            endpoint: self.url(slot).to_owned(),
            slot,
            generation: open.generation,
        }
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
    pub(crate) async fn discard(&self, connection: &Connection) {
        let mut shared = self.slots[connection.slot].channel.lock().await;
        if let Some(open) = shared.as_ref()
            && open.generation == connection.generation
        {
            *shared = None;
        }
        drop(shared);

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
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .keep_alive_while_idle(true)
            .initial_connection_window_size(4 << 20)
            .initial_stream_window_size(1 << 20)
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
        Ok(Self::with(url, endpoint, Token(None), None))
    }

    fn with(url: &str, endpoint: Endpoint, token: Token, folder: Option<File>) -> Self {
        let channel = Mutex::new(None);
        let generation = AtomicU64::new(0);
        Self {
            url: url.to_owned(),
            endpoint,
            token,
            _folder: folder,
            channel,
            generation,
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

    async fn connect(&self, pems: &Pems) -> Result<Channel, TryError> {
        let mut endpoint = self.endpoint.clone();
        if !self.url.starts_with(SOCKET) {
            let tls = pems.tls().timeout(CONNECT_TIMEOUT);
            endpoint = endpoint
                .tls_config(tls)
                .map_err(|error| TryError::from_transport(&error))?;
        }
        match tokio::time::timeout(CONNECT_TIMEOUT, endpoint.connect()).await {
            Ok(Ok(channel)) => Ok(InterceptedService::new(channel, self.token.clone())),
            Ok(Err(error)) => Err(TryError::from_transport(&error)),
            Err(_) => Err(TryError::Transport(
                "the connection attempt timed out".to_owned(),
            )),
        }
    }
}
