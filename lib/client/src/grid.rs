//! The handle on a grid: one call at a time, retried until it has an answer or no time is left.

use std::{
    collections::BTreeSet,
    future::Future,
    sync::{Arc, Mutex, PoisonError, atomic::AtomicU32},
    time::Duration,
};

use tokio::time::{Instant, timeout_at};
use tonic::{Code, Response, Status, Streaming};

use crate::{
    backoff::Pauses,
    connections::{Channel, Connection, Connections},
    error::{Answer, Error, TryError},
    settings::Settings,
};

/// A coordinator that is connected but says nothing for so long is left for another; the request's id makes
/// that safe.
const TRY_TIMEOUT: Duration = Duration::from_secs(10);

/// A warning is logged when no coordinator has answered for this long.
const SILENCE_WARNING_DELAY: Duration = Duration::from_secs(5);

/// The shortest interval between two notices. Calls and streams that wait at the same time share one.
const MIN_NOTICE_INTERVAL: Duration = Duration::from_secs(120);

/// A grid, through whichever of its coordinators answers. Cheap to clone; clones share their connections.
#[derive(Clone)]
pub struct Grid {
    connections: Arc<Connections>,
    timeout: Duration,
    deadline: Option<Instant>,
    last_notice: Arc<Mutex<Option<Instant>>>,
    /// The version of the rules that the grid was last seen to follow, which only rises; 0 before it was asked.
    pub(crate) rules: Arc<AtomicU32>,
}

/// The most informative failure so far, reported when a call times out. Later variants take precedence.
enum BestFailure {
    /// No coordinator was reached.
    Nobody(String),
    /// A coordinator was reached that refuses this certificate, or has one that is not accepted.
    Stranger { endpoint: String, problem: String },
    /// A coordinator was reached that is of another cluster.
    Elsewhere(Error),
    /// A coordinator had the request and said nothing.
    Silence,
    /// A coordinator answered with a transient refusal.
    Said(Box<Answer>),
}

impl std::fmt::Display for BestFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Nobody(why) => f.write_str(why),
            Self::Stranger { endpoint, problem } => write!(f, "{endpoint}: {problem}"),
            Self::Elsewhere(error) => error.fmt(f),
            Self::Silence => f.write_str("connected, but got no response"),
            Self::Said(answer) => f.write_str(&answer.message),
        }
    }
}

impl BestFailure {
    fn learn(&mut self, news: Self) {
        if news.weight() >= self.weight() {
            *self = news;
        }
    }

    fn weight(&self) -> u8 {
        match self {
            Self::Nobody(_) => 0,
            Self::Stranger { .. } => 1,
            Self::Elsewhere(_) => 2,
            Self::Silence => 3,
            Self::Said(_) => 4,
        }
    }

    /// The error to end with.
    fn into_error(self, waited: Duration, request_id: &str) -> Error {
        let request_id = request_id.to_owned();
        match self {
            Self::Nobody(last) => Error::Unreachable {
                waited,
                last,
                request_id,
            },
            Self::Stranger { endpoint, problem } => Error::Identity { endpoint, problem },
            Self::Elsewhere(error) => error,
            Self::Silence => Error::TimedOut { waited, request_id },
            Self::Said(answer) if answer.code == Code::DeadlineExceeded => {
                Error::TimedOut { waited, request_id }
            }
            Self::Said(answer) if answer.code == Code::Aborted => Error::Refused(answer),
            Self::Said(answer) => Error::Unavailable { waited, answer },
        }
    }
}

impl Grid {
    /// Checks the settings. Connections are made when they are needed.
    ///
    /// # Errors
    /// [`Error::Settings`] when an endpoint is no https URL or the certificates can't be read.
    pub fn connect(settings: Settings) -> Result<Self, Error> {
        let connections = Arc::new(Connections::new(&settings)?);
        Ok(Self {
            connections,
            timeout: settings.timeout,
            deadline: None,
            last_notice: Arc::default(),
            rules: Arc::default(),
        })
    }

    /// The same grid, with everything over at `deadline`: calls, streams and their retries.
    pub fn until(&self, deadline: Instant) -> Self {
        Self {
            deadline: Some(deadline),
            ..self.clone()
        }
    }

    /// The deadline of all calls and streams, if [`Grid::until`] set one.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Calls until there is an answer, or the time is over. `attempt` must be safe to repeat: a read, or a
    /// write with a request id.
    pub async fn call<T, F, A>(&self, attempt: F) -> Result<T, Error>
    where
        F: Fn(Channel) -> A,
        A: Future<Output = Result<Response<T>, Status>>,
    {
        self.call_as("", attempt).await
    }

    /// [`Grid::call`] for a write, whose id is told in errors.
    pub async fn call_as<T, F, A>(&self, request_id: &str, attempt: F) -> Result<T, Error>
    where
        F: Fn(Channel) -> A,
        A: Future<Output = Result<Response<T>, Status>>,
    {
        let over = Instant::now() + self.timeout;
        self.call_until(Some(self.deadline.unwrap_or(over)), request_id, attempt)
            .await
            .map(|(_, value)| value)
    }

    /// A live connection to the coordinator that was good last, or to the next that can be reached, tried
    /// until the timeout. For streams that a caller looks after by itself; see [`Grid::discard`].
    pub async fn connection(&self) -> Result<Connection, Error> {
        let over = self.deadline.unwrap_or(Instant::now() + self.timeout);
        let connected = self
            .call_until(Some(over), "", |_| async { Ok(Response::new(())) })
            .await;
        connected.map(|(connection, ())| connection)
    }

    /// Discards a broken connection: the next call makes a new one, elsewhere if it can.
    pub async fn discard(&self, connection: &Connection) {
        self.connections.discard(connection).await;
    }

    /// Logs why a call is still waiting, unless another call has just done so.
    pub(crate) fn notice(&self, text: &str) {
        let mut last = self
            .last_notice
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if last.is_none_or(|last| last.elapsed() >= MIN_NOTICE_INTERVAL) {
            *last = Some(Instant::now());
            tracing::warn!("{text}");
        }
    }

    /// The next message of a stream; `None` if the deadline comes first.
    pub(crate) async fn message<T>(
        &self,
        stream: &mut Streaming<T>,
    ) -> Option<Result<Option<T>, Status>> {
        match self.deadline {
            None => Some(stream.message().await),
            Some(deadline) => timeout_at(deadline, stream.message()).await.ok(),
        }
    }

    pub(crate) fn pauses(&self) -> Pauses {
        Pauses::new(self.connections.len())
    }

    /// Tries until `deadline` (none: for ever).
    pub(crate) async fn call_until<T, F, A>(
        &self,
        deadline: Option<Instant>,
        request_id: &str,
        attempt: F,
    ) -> Result<(Connection, T), Error>
    where
        F: Fn(Channel) -> A,
        A: Future<Output = Result<Response<T>, Status>>,
    {
        let started = Instant::now();
        let mut pauses = self.pauses();
        // Endpoints with a certificate or cluster mismatch. Once that is all of them, retrying is useless.
        let mut strangers = BTreeSet::new();
        let mut told = false;
        let mut left_out = false;
        let mut best = BestFailure::Nobody(format!(
            "{}: not tried yet",
            self.connections.url(self.connections.good())
        ));
        loop {
            let now = Instant::now();
            if deadline.is_some_and(|deadline| now >= deadline) {
                return Err(best.into_error(started.elapsed(), request_id));
            }
            let try_until = deadline.map_or(now + TRY_TIMEOUT, |deadline| {
                deadline.min(now + TRY_TIMEOUT)
            });
            let (slot, trouble) = match self.try_once(try_until, request_id, &attempt).await {
                Ok(done) => return Ok(done),
                Err(failed) => failed,
            };
            let url = self.connections.url(slot);
            tracing::debug!(url, ?trouble, "a try failed");
            match trouble {
                TryError::Final(answer) => return Err(Error::Refused(answer)),
                TryError::Passing(answer) => {
                    strangers.clear();
                    best.learn(BestFailure::Said(answer));
                }
                TryError::Silence => best.learn(BestFailure::Silence),
                TryError::Transport(why) => {
                    best.learn(BestFailure::Nobody(format!("{url}: {why}")))
                }
                TryError::Identity(problem) => {
                    strangers.insert(slot);
                    best.learn(BestFailure::Stranger {
                        endpoint: url.to_owned(),
                        problem,
                    });
                    if strangers.len() >= self.connections.len() {
                        return Err(best.into_error(started.elapsed(), request_id));
                    }
                }
                TryError::OtherCluster { found, expected } => {
                    strangers.insert(slot);
                    let error = Error::OtherCluster {
                        endpoint: url.to_owned(),
                        found,
                        expected,
                    };
                    if strangers.len() >= self.connections.len() {
                        return Err(error);
                    }
                    if !std::mem::replace(&mut left_out, true) {
                        tracing::warn!("{error}; skipping this endpoint");
                    }
                    best.learn(BestFailure::Elsewhere(error));
                }
            }
            if !told && started.elapsed() > SILENCE_WARNING_DELAY {
                told = true;
                self.notice(&match &best {
                    BestFailure::Said(_) => format!("{best}; still trying"),
                    _ => format!("no coordinator answers; still trying ({best})"),
                });
            }
            pauses.wait(deadline).await;
        }
    }

    /// One try, at the endpoint that was good last; the next goes elsewhere when this one fails.
    async fn try_once<T, F, A>(
        &self,
        until: Instant,
        request_id: &str,
        attempt: &F,
    ) -> Result<(Connection, T), (usize, TryError)>
    where
        F: Fn(Channel) -> A,
        A: Future<Output = Result<Response<T>, Status>>,
    {
        let slot = self.connections.good();
        let connection = match timeout_at(until, self.connections.get(slot)).await {
            Ok(Ok(connection)) => connection,
            failed => {
                self.connections.rotate(slot);
                let too_late = || TryError::Transport("no connection in time".to_owned());
                return Err((
                    slot,
                    failed.map_or_else(|_| too_late(), |made| made.err().unwrap_or_else(too_late)),
                ));
            }
        };
        let trouble = match timeout_at(until, attempt(connection.channel.clone())).await {
            Ok(Ok(response)) => return Ok((connection, response.into_inner())),
            Ok(Err(status)) => TryError::from_status(&status, request_id),
            Err(_) => TryError::Silence,
        };
        match trouble {
            // The connection is sound, since it delivered the refusal.
            TryError::Final(_) => {}
            TryError::Passing(_) => self.connections.rotate(slot),
            _ => self.connections.discard(&connection).await,
        }
        Err((slot, trouble))
    }
}
