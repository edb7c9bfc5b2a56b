//! The handle on a grid: one call at a time, retried until it has an answer or no time is left.

use std::{
    collections::BTreeSet,
    future::Future,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use proto::ErrorReason;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Code, Response, Status, Streaming};

use crate::{
    backoff::Pauses,
    connections::{Channel, Connection, Connections},
    credentials::Pems,
    deadline::CallDeadline,
    error::{Answer, Error, TryError},
    settings::Settings,
};

/// The least timeout of a transfer's calls, once the grid has answered.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(120);

/// A warning is logged when no coordinator has answered for this long.
const SILENCE_WARNING_DELAY: Duration = Duration::from_secs(5);

/// The shortest interval between two notices. Calls and streams that wait at the same time share one.
const MIN_NOTICE_INTERVAL: Duration = Duration::from_secs(120);

/// A call whose login has ended looks for a new one this often.
const LOGIN_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Such a call still tries the grid this often, since this machine's clock may be wrong.
const LOGIN_RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// A grid, through whichever of its coordinators answers. Cheap to clone; clones share their connections.
#[derive(Clone)]
pub struct Grid {
    connections: Arc<Connections>,
    timeout: Duration,
    deadline: Option<Instant>,
    is_for_transfer: bool,
    awaits_login: bool,
    /// Whether any call has succeeded, or was under way when its connection broke.
    has_worked: Arc<AtomicBool>,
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

/// A try that failed, and the endpoint that it went to.
struct FailedTry {
    slot: usize,
    trouble: TryError,
}

/// What the failed tries of one call have shown so far.
struct CallFailures<'a> {
    request_id: &'a str,
    started: Instant,
    best: BestFailure,
    /// The endpoints with a certificate or cluster mismatch, or without a route. Once that is all of them, retrying is useless.
    mismatched: BTreeSet<usize>,
    has_warned_of_other_cluster: bool,
}

impl<'a> CallFailures<'a> {
    fn new(request_id: &'a str, connections: &Connections) -> Self {
        let first_url = connections.url(connections.good());
        Self {
            request_id,
            started: Instant::now(),
            best: BestFailure::Nobody(format!("{first_url}: not tried yet")),
            mismatched: BTreeSet::new(),
            has_warned_of_other_cluster: false,
        }
    }

    /// Adds a failed try. Returns the call's error if another try can't succeed.
    fn record(mut self, failed: FailedTry, connections: &Connections) -> Result<Self, Error> {
        let FailedTry { slot, trouble } = failed;
        let url = connections.url(slot);
        tracing::debug!(url, ?trouble, "a try failed");

        match trouble {
            TryError::Final(answer) => return Err(Error::Refused(answer)),
            TryError::Passing(answer) => {
                self.mismatched.clear();
                self.best.learn(BestFailure::Said(answer));
            }
            TryError::Silence => self.best.learn(BestFailure::Silence),
            TryError::Transport(why) => {
                self.best
                    .learn(BestFailure::Nobody(format!("{url}: {why}")));
            }
            TryError::NoRoute(why) => {
                self.best
                    .learn(BestFailure::Nobody(format!("{url}: {why}")));

                self.mismatched.insert(slot);
                if self.mismatched.len() >= connections.len() {
                    return Err(self.into_error());
                }
            }
            TryError::Identity(problem) => {
                self.best.learn(BestFailure::Stranger {
                    endpoint: url.to_owned(),
                    problem,
                });

                self.mismatched.insert(slot);
                if self.mismatched.len() >= connections.len() {
                    return Err(self.into_error());
                }
            }
            TryError::OtherCluster { found, expected } => {
                let error = Error::OtherCluster {
                    endpoint: url.to_owned(),
                    found,
                    expected,
                };

                self.mismatched.insert(slot);
                if self.mismatched.len() >= connections.len() {
                    return Err(error);
                }

                if !self.has_warned_of_other_cluster {
                    self.has_warned_of_other_cluster = true;
                    tracing::warn!("{error}; skipping this endpoint");
                }
                self.best.learn(BestFailure::Elsewhere(error));
            }
        }
        Ok(self)
    }

    /// The warning that the call is still waiting, and why.
    fn delay_notice(&self) -> String {
        let best = &self.best;
        match best {
            BestFailure::Said(_) => format!("{best}; still trying"),
            _ => format!("no coordinator answers; still trying ({best})"),
        }
    }

    fn into_error(self) -> Error {
        self.best
            .into_error(self.started.elapsed(), self.request_id)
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
            is_for_transfer: false,
            awaits_login: false,
            has_worked: Arc::default(),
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

    /// The same grid, for the many calls of one transfer. They are repeated while the grid is overloaded, and once it has
    /// been reached, they outlast an outage of two minutes. The deadline of [`Grid::until`] still ends them.
    pub fn for_transfer(&self) -> Self {
        Self {
            is_for_transfer: true,
            ..self.clone()
        }
    }

    /// The same grid, whose calls and streams outlast the end of a login. They wait, as long as they would for a
    /// coordinator, until [`Settings::files`] hold a new certificate.
    pub fn awaiting_login(&self) -> Self {
        Self {
            awaits_login: true,
            ..self.clone()
        }
    }

    /// Whether the caller is a task, whose worker is near the grid and allows it few calls at once.
    pub fn is_of_task(&self) -> bool {
        self.connections.is_of_task()
    }

    /// Whether this handle is for a transfer, which gives up after waiting this long for S3.
    pub(crate) fn gives_up_after(&self, waited: Duration) -> bool {
        self.is_for_transfer && waited >= TRANSFER_TIMEOUT
    }

    /// Whether a refusal only tells this handle's transfer to slow down.
    pub(crate) fn is_backpressure(&self, answer: &Answer) -> bool {
        self.is_for_transfer && answer.reason == ErrorReason::Overloaded.as_str()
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
        let deadline = self.call_deadline();
        let (_, answer) = self.call_until(deadline, request_id, attempt).await?;
        Ok(answer)
    }

    /// A live connection to the coordinator that was good last, or to the next that can be reached, tried
    /// until the timeout. For streams that a caller looks after by itself; see [`Grid::discard`].
    pub async fn connection(&self) -> Result<Connection, Error> {
        let deadline = self.call_deadline();
        let (connection, ()) = self
            .call_until(deadline, "", |_| async { Ok(Response::new(())) })
            .await?;
        Ok(connection)
    }

    /// The deadline of a call that begins now: that of [`Grid::until`], or else the end of the settings' timeout.
    fn call_deadline(&self) -> CallDeadline {
        match self.deadline {
            Some(deadline) => CallDeadline::Fixed(deadline),
            None => CallDeadline::after(self.timeout),
        }
    }

    /// The deadline for opening a stream: that of [`Grid::until`], or none.
    pub(crate) fn stream_deadline(&self) -> CallDeadline {
        self.deadline
            .map_or(CallDeadline::Never, CallDeadline::Fixed)
    }

    /// Discards a broken connection: the next call makes a new one, elsewhere if it can.
    pub async fn discard(&self, connection: &Connection) {
        self.connections.discard(connection);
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

    /// Repeats `attempt` until it succeeds, a failure is final, or `deadline` has passed. Returns the
    /// answer, and the connection that it came on.
    pub(crate) async fn call_until<T, F, A>(
        &self,
        mut deadline: CallDeadline,
        request_id: &str,
        attempt: F,
    ) -> Result<(Connection, T), Error>
    where
        F: Fn(Channel) -> A,
        A: Future<Output = Result<Response<T>, Status>>,
    {
        let mut failures = CallFailures::new(request_id, &self.connections);
        let mut pauses = self.pauses();
        let mut has_warned_of_delay = false;
        let mut outage_allowance = self
            .is_for_transfer
            .then(|| TRANSFER_TIMEOUT.saturating_sub(self.timeout));

        loop {
            if let Some(allowance) =
                outage_allowance.take_if(|_| self.has_worked.load(Ordering::Relaxed))
            {
                deadline.extend(allowance);
            }
            if deadline.instant().is_some_and(|at| Instant::now() >= at) {
                return Err(failures.into_error());
            }

            let shown = self.awaits_login.then(|| self.connections.pems());
            let failed = match self.try_once(&mut deadline, request_id, &attempt).await {
                Ok(answered) => return Ok(answered),
                Err(failed) => failed,
            };

            let was_answered = matches!(failed.trouble, TryError::Final(_) | TryError::Passing(_));
            if let Some(ended) = shown.filter(|shown| !was_answered && shown.has_login_ended()) {
                self.await_login(&ended, deadline, failed.slot).await?;
                continue;
            }
            failures = failures.record(failed, &self.connections)?;

            if !has_warned_of_delay && failures.started.elapsed() > SILENCE_WARNING_DELAY {
                has_warned_of_delay = true;
                self.notice(&failures.delay_notice());
            }
            pauses.wait(deadline.instant()).await;
        }
    }

    /// Waits until the certificate that has ended is replaced, or another try is due.
    async fn await_login(
        &self,
        ended: &Pems,
        deadline: CallDeadline,
        slot: usize,
    ) -> Result<(), Error> {
        let retry_at = Instant::now() + LOGIN_RETRY_INTERVAL;

        while *self.connections.pems() == *ended {
            if let Some(other) = self.connections.other_user() {
                let own = ended.name().unwrap_or_default();
                return Err(Error::Identity {
                    endpoint: self.connections.url(slot).to_owned(),
                    problem: format!(
                        "your login as {own} has ended, and its context is now logged in as {other}; log in as {own}, and run this again"
                    ),
                });
            }
            if deadline.instant().is_some_and(|at| Instant::now() >= at) {
                return Err(Error::Identity {
                    endpoint: self.connections.url(slot).to_owned(),
                    problem: "your login has ended; log in again with `millgrid login`".to_owned(),
                });
            }
            if Instant::now() >= retry_at {
                break;
            }
            sleep(LOGIN_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// One try, at the endpoint that was good last; the next goes elsewhere when this one fails.
    async fn try_once<T, F, A>(
        &self,
        deadline: &mut CallDeadline,
        request_id: &str,
        attempt: &F,
    ) -> Result<(Connection, T), FailedTry>
    where
        F: Fn(Channel) -> A,
        A: Future<Output = Result<Response<T>, Status>>,
    {
        let slot = self.connections.good();
        // Boxing keeps a handshake's state out of the future of every call.
        let connecting = Box::pin(self.connections.get(slot));
        let connected = match deadline.instant() {
            Some(at) => timeout_at(at, connecting).await,
            None => Ok(connecting.await),
        };
        let connection = match connected {
            Ok(Ok(connection)) => connection,
            Ok(Err(trouble)) => {
                self.connections.rotate(slot);
                return Err(FailedTry { slot, trouble });
            }
            Err(_elapsed) => {
                self.connections.rotate(slot);
                let trouble = self.connections.out_of_time(slot);
                return Err(FailedTry { slot, trouble });
            }
        };

        let answer = std::pin::pin!(attempt(connection.channel.clone()));
        let trouble = match deadline.limit_try(&connection.activity, answer).await {
            Some(Ok(response)) => {
                self.has_worked.store(true, Ordering::Relaxed);
                return Ok((connection, response.into_inner()));
            }
            Some(Err(status)) => TryError::from_status(&status, request_id),
            None => TryError::Silence,
        };

        match trouble {
            TryError::Final(answer) if self.is_backpressure(&answer) => {
                let trouble = TryError::Passing(answer);
                return Err(FailedTry { slot, trouble });
            }
            // The connection is sound, since it delivered the refusal.
            TryError::Final(_) => {}
            TryError::Passing(_) => self.connections.rotate(slot),
            TryError::Transport(_) => {
                self.has_worked.store(true, Ordering::Relaxed);
                self.connections.discard(&connection);
            }
            _ => self.connections.discard(&connection),
        }
        Err(FailedTry { slot, trouble })
    }
}
