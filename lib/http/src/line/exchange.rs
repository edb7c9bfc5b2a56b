//! One request, and its tries.

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use futures::{
    FutureExt, TryStreamExt,
    future::{Fuse, FusedFuture},
    stream,
};
use reqwest::{Method, StatusCode, header::CONTENT_LENGTH};
use tokio::{
    sync::MutexGuard,
    time::{Instant, sleep, timeout},
};
use url::Url;

use super::{
    Body, Line, LineError, Manner, Patience, Pieces, Request, Response, Stall, body::Sending, lock,
    pool::Pool, proxy_login,
};
use crate::Failure;

/// The slowest rate at which buffers on the way are assumed to pass a body on.
const MIN_BYTES_PER_SECOND: u64 = 4 << 10;
/// The longest time that this is assumed to take at first, and that a store gets to join the parts of an upload.
const MAX_DRAIN_TIME: Duration = Duration::from_secs(300);
/// A body of this size fills the buffers, so its silence tells how long they take to drain.
const FILLING_BYTES: usize = 4 << 20;
/// A body may be silent for this many times as long as any before it.
const DRAIN_MARGIN: u32 = 4;

/// Follows an upload's path. The request is unsigned and names an upload that doesn't exist, so it stores nothing.
const PROBE_SUFFIX: &str = ".millgrid-probe?partNumber=1&uploadId=millgrid-probe";
/// The number of unanswered probes that fit into the limit of an outage.
const PROBES_PER_OUTAGE: u32 = 5;

pub(super) struct Exchange<'a> {
    line: &'a Line,
    request: Request<Bytes>,
    url: Url,
    manner: Manner,
    started: Instant,
}

enum TryError {
    /// Another try may succeed.
    Failed(Failure),
    GivenUp(LineError),
}

impl From<Failure> for TryError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<LineError> for TryError {
    fn from(error: LineError) -> Self {
        Self::GivenUp(error)
    }
}

impl<'a> Exchange<'a> {
    pub fn new(line: &'a Line, request: Request<Bytes>, manner: Manner) -> Result<Self, LineError> {
        let url = Url::parse(&request.uri().to_string())
            .map_err(|error| LineError::Unreached(format!("invalid URL: {error}")))?;

        Ok(Self {
            line,
            request,
            url,
            manner,
            started: Instant::now(),
        })
    }

    pub async fn run(&self) -> Result<Response<Pieces>, LineError> {
        let shared = &self.line.0;
        let mut patience = Patience::new(self.line, self.manner.first_contact);

        loop {
            let turn = self.take_turn().await?;
            let pool = self.line.pool();
            let sending = Sending::new(&self.request, &shared.on_sent);
            let answer = self.try_once(&pool, &sending, &mut patience).await;

            let is_accepted = answer.as_ref().is_ok_and(|one| one.status().is_success());
            let sent = sending.end(is_accepted);
            if sent.bytes > 0 {
                shared.was_reached.store(true, Relaxed);
            }
            if is_accepted && sent.bytes >= FILLING_BYTES {
                let mut drain_time = lock(&shared.drain_time);
                *drain_time = drain_time.max(Some(sent.longest_silence));
            }

            let failure = match answer {
                Ok(response) => return Ok(response),
                Err(TryError::GivenUp(error)) => return Err(error),
                Err(TryError::Failed(failure)) => failure,
            };
            let was_reached = shared.was_reached.load(Relaxed);
            if let Some(refusal) = proxy_login::refusal(&failure, &self.url, was_reached) {
                let _ = shared.proxy_refusal.set(refusal.clone());
                return Err(LineError::Unreached(refusal));
            }
            drop(turn);

            match failure {
                Failure::Authorities(_) => return Err(LineError::Unreached(failure.to_string())),
                Failure::Status { .. } => patience.back_off(),
                _ => {}
            }
            patience.pause(failure.to_string()).await?;
        }
    }

    /// Lets tries pass a proxy one by one until it has accepted its login, and none after it has refused that.
    async fn take_turn(&self) -> Result<Option<MutexGuard<'a, ()>>, LineError> {
        let shared = &self.line.0;
        let mut turn = None;
        if !shared.was_reached.load(Relaxed) {
            turn = shared.proxy_login.turn(&self.url).await;
        }

        match shared.proxy_refusal.get() {
            Some(refusal) => Err(LineError::Unreached(refusal.clone())),
            None => Ok(turn.filter(|_| !shared.was_reached.load(Relaxed))),
        }
    }

    async fn try_once(
        &self,
        pool: &Arc<Pool>,
        sending: &Sending,
        patience: &mut Patience<'_>,
    ) -> Result<Response<Pieces>, TryError> {
        let allowed_silence = pool.silence() + self.drain_time(pool);
        let response = self.head(pool, allowed_silence, sending, patience).await?;

        let status = response.status();
        if proxy_login::is_challenge(&response) {
            let host = self.url.authority().to_owned();
            let status = StatusCode::PROXY_AUTHENTICATION_REQUIRED;
            return Err(Failure::Status { host, status }.into());
        }
        if is_busy(status) {
            let host = self.url.authority().to_owned();
            return Err(Failure::Status { host, status }.into());
        }
        self.line.0.was_reached.store(true, Relaxed);

        if !self.manner.reads_whole {
            return Ok(response.map(|pieces| self.timed(pieces, pool, pool.silence())));
        }

        let (head, pieces) = response.into_parts();
        let mut pieces = self.timed(pieces, pool, allowed_silence);
        let mut whole = Vec::new();
        while let Some(piece) = patience.wait(pieces.try_next()).await?? {
            patience.reach(0);
            whole.push(Ok(piece));
        }
        Ok(Response::from_parts(head, Box::pin(stream::iter(whole))))
    }

    /// Sends the request, and waits for the beginning of its response.
    async fn head(
        &self,
        pool: &Arc<Pool>,
        allowed_silence: Duration,
        sending: &Sending,
        patience: &mut Patience<'_>,
    ) -> Result<Response<Pieces>, TryError> {
        let mut answer = pin!(self.carry(self.outgoing(sending), pool));
        let mut probe = pin!(Fuse::terminated());
        let mut known_bytes = 0;

        loop {
            if let Some(answer) = patience.step(&mut answer).await {
                return Ok(answer?);
            }

            let sent = sending.so_far();
            if sent.bytes > known_bytes {
                known_bytes = sent.bytes;
                self.line.0.was_reached.store(true, Relaxed);
                patience.reach(sent.proven_bytes() as u64);
            }
            if sent.last_activity.elapsed() >= allowed_silence {
                // A try without a connection would have failed by now, so the server is there, and may only be slow.
                if !self.manner.has_detour {
                    self.line.0.was_reached.store(true, Relaxed);
                }
                return Err(self.line.silent(&self.url, pool, allowed_silence).into());
            }

            if !self.may_be_in_buffers(sent.bytes) {
                patience.review(Stall::Silence)?;
                continue;
            }

            if probe.as_mut().now_or_never() == Some(true) {
                patience.renew();
            }
            patience.review(Stall::UnconfirmedUpload)?;
            if patience.is_stalled() && probe.is_terminated() {
                probe.set(Box::pin(self.probe(pool)).fuse());
            }
        }
    }

    fn outgoing(&self, sending: &Sending) -> Request<Option<Body>> {
        let mut outgoing = self.request.clone().map(|_| None);

        if matches!(*self.request.method(), Method::PUT | Method::POST) {
            let body = self.request.body();
            let length = body.len().into();
            outgoing.headers_mut().insert(CONTENT_LENGTH, length);
            *outgoing.body_mut() = Some(sending.body(body.clone()));
        }
        outgoing
    }

    /// Whether S3 answers a request like this one that has no body. That tells a slow proxy from a silent S3.
    async fn probe(&self, pool: &Arc<Pool>) -> bool {
        let limits = self.line.0.limits;
        let uri = self.request.uri().to_string();
        let path = uri.split('?').next().unwrap_or_default();
        let request = Request::builder()
            .method(self.request.method())
            .uri(format!("{path}{PROBE_SUFFIX}"))
            .header(CONTENT_LENGTH, 0)
            .body(None);

        if let Ok(request) = request
            && let Ok(Ok(response)) =
                timeout(limits.outage / PROBES_PER_OUTAGE, self.carry(request, pool)).await
            && !is_busy(response.status())
        {
            return true;
        }

        sleep(limits.stall).await;
        false
    }

    /// Sends a request once. Neither the response nor its body has a timeout.
    async fn carry(
        &self,
        request: Request<Option<Body>>,
        pool: &Arc<Pool>,
    ) -> Result<Response<Pieces>, Failure> {
        if let Some(carrier) = &self.manner.carrier {
            return carrier(request).await;
        }

        let (head, body) = request.into_parts();
        let url = Url::parse(&head.uri.to_string())
            .map_err(|_| Failure::Address(self.url.authority().to_owned()))?;
        let mut outgoing = reqwest::Request::new(head.method, url);
        *outgoing.headers_mut() = head.headers;
        *outgoing.body_mut() = body;

        let answer = pool.client(&self.url)?.execute(outgoing).await;
        let response = answer.map_err(|error| self.line.broken(&self.url, pool, error))?;
        let status = response.status();
        let headers = response.headers().clone();

        let state = (self.line.clone(), Arc::clone(pool), response);
        let pieces = stream::try_unfold(state, |(line, pool, mut response)| async move {
            match response.chunk().await {
                Ok(piece) => Ok(piece.map(|piece| (piece, (line, pool, response)))),
                Err(error) => Err(line.broken(response.url(), &pool, error)),
            }
        });

        let mut streamed = Response::<Pieces>::new(Box::pin(pieces));
        *streamed.status_mut() = status;
        *streamed.headers_mut() = headers;
        Ok(streamed)
    }

    /// The same body, which ends with an error after this much silence.
    fn timed(&self, pieces: Pieces, pool: &Arc<Pool>, silence: Duration) -> Pieces {
        let source = (self.line.clone(), self.url.clone(), Arc::clone(pool));

        let timed = stream::try_unfold((pieces, source), move |(mut pieces, source)| async move {
            if let Ok(piece) = timeout(silence, pieces.try_next()).await {
                return Ok(piece?.map(|piece| (piece, (pieces, source))));
            }

            let (line, url, pool) = source;
            line.report(Stall::Silence);
            Err(line.silent(&url, &pool, silence))
        });
        Box::pin(timed)
    }

    /// Whether a silent try may only be waiting for a proxy that has taken its whole body, or for S3 to join parts.
    fn may_be_in_buffers(&self, sent_bytes: usize) -> bool {
        let is_sent = sent_bytes > 0 && sent_bytes == self.request.body().len();
        is_sent && self.started.elapsed() < self.slowest_passage()
    }

    fn slowest_passage(&self) -> Duration {
        if self.joins_parts() {
            return MAX_DRAIN_TIME;
        }
        Duration::from_secs(self.request.body().len() as u64 / MIN_BYTES_PER_SECOND)
    }

    fn joins_parts(&self) -> bool {
        self.request.method() == Method::POST && !self.request.body().is_empty()
    }

    /// The time for which a try may seem silent while its body leaves the buffers of the kernel or a proxy. The kernel
    /// notices a dead connection sooner, by its missing acknowledgements.
    fn drain_time(&self, pool: &Pool) -> Duration {
        let longest = MAX_DRAIN_TIME * pool.growth();
        if self.joins_parts() {
            return longest;
        }

        let assumed = self.slowest_passage().min(longest);
        match *lock(&self.line.0.drain_time) {
            Some(measured) if !pool.is_most_patient() => assumed.min(measured * DRAIN_MARGIN),
            _ => assumed,
        }
    }
}

/// Whether a status asks for another try.
fn is_busy(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 429 | 500 | 502..)
}
