//! Health checks and metrics for load balancers and Prometheus, over HTTP with a client certificate.

use std::{borrow::Cow, convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::ready;
use http_body_util::Full;
use hyper::{
    Method, Request, Response, StatusCode,
    body::Incoming,
    header::{ALLOW, CONTENT_TYPE},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use replication::DiskState;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::mpsc,
};

use crate::{api::listener::Connection, cluster::member::Member};

const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The most entries by which a ready member may lag behind its commit index.
const READY_LAG: u64 = 10_000;
/// The `/readyz` answer of a new coordinator, or of one that lost its disk, until a former peer contacts it.
const NO_MEMBERS: &str = "not bootstrapped: a new grid is created once, with all of its coordinators, \
                          by `millgrid cluster bootstrap`; if this coordinator ran before, it has lost its data \
                          directory\n";
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// A connection with or without TLS. As a trait object it has hyper's server compiled once for both.
pub trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Socket for T {}

type Handler = fn(&Member, &Request<Incoming>) -> Response<Full<Bytes>>;

/// Serves `connections` until they end.
pub async fn serve(member: Arc<Member>, mut connections: mpsc::Receiver<Connection>) {
    while let Some(connection) = connections.recv().await {
        let handler: Handler = if connection.peer().identity.is_ok() {
            answer
        } else {
            refuse
        };
        tokio::spawn(converse(
            Arc::clone(&member),
            Box::new(connection),
            HEADER_TIMEOUT,
            16 << 10,
            handler,
        ));
    }
}

/// Answers the requests of one connection. A malformed request or a disconnect affects only this connection.
pub async fn converse(
    member: Arc<Member>,
    socket: Box<dyn Socket>,
    header_timeout: Duration,
    buffer_bytes: usize,
    handler: Handler,
) -> hyper::Result<()> {
    let service = service_fn(move |request: Request<Incoming>| {
        ready(Ok::<_, Infallible>(handler(&member, &request)))
    });
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(header_timeout)
        .max_buf_size(buffer_bytes);
    builder
        .serve_connection(TokioIo::new(socket), service)
        .await
}

fn refuse(_: &Member, _: &Request<Incoming>) -> Response<Full<Bytes>> {
    text(StatusCode::FORBIDDEN, "unknown certificate\n")
}

fn answer(member: &Member, request: &Request<Incoming>) -> Response<Full<Bytes>> {
    if request.method() != Method::GET && request.method() != Method::HEAD {
        let mut refused = text(StatusCode::METHOD_NOT_ALLOWED, "GET only\n");
        refused
            .headers_mut()
            .insert(ALLOW, hyper::header::HeaderValue::from_static("GET, HEAD"));
        return refused;
    }
    match request.uri().path() {
        "/livez" => text(StatusCode::OK, "alive\n"),
        "/readyz" => match readiness(member) {
            Ok(body) => text(StatusCode::OK, body),
            Err(why) => text(StatusCode::SERVICE_UNAVAILABLE, why),
        },
        "/leaderz" => match member.running() {
            Ok(running) if running.leadership().borrow().leading => {
                text(StatusCode::OK, "leading\n")
            }
            _ => text(StatusCode::SERVICE_UNAVAILABLE, "not leading\n"),
        },
        "/metrics" => {
            let body = member.metrics.render(member);
            let mut response = Response::new(Full::new(Bytes::from(body)));
            response.headers_mut().insert(
                CONTENT_TYPE,
                hyper::header::HeaderValue::from_static(OPENMETRICS),
            );
            response
        }
        _ => text(
            StatusCode::NOT_FOUND,
            "there are /livez, /readyz, /leaderz and /metrics\n",
        ),
    }
}

/// Whether clients and workers are served well here; if not, why.
pub fn readiness(member: &Member) -> Result<&'static str, Cow<'static, str>> {
    if *member.leaves().borrow() {
        return Err("about to stop\n".into());
    }
    let running = member.running().map_err(|_| match member.lost.cluster() {
        Some(cluster) => format!(
            "{}; it takes the place of the lost disk by itself\n",
            cluster.problem()
        )
        .into(),
        None => Cow::from(NO_MEMBERS),
    })?;
    let status = running.replica_status();
    if status.disk == DiskState::Hung {
        return Err("the disk is hung\n".into());
    }
    if status.leader.is_none() {
        return Err("no leader is known\n".into());
    }
    if running.applied_index() + READY_LAG < status.commit_index {
        return Err("catching up\n".into());
    }
    // A member with a low or slow disk stays ready, since it can still relay calls.
    let low =
        "ready, but the disk is almost full: new jobs are refused while this coordinator leads\n";
    Ok(if running.disk.is_low() {
        low
    } else if status.disk == DiskState::Slow {
        "ready, but the disk is slow\n"
    } else {
        "ready\n"
    })
}

/// An answer of one line.
pub fn text(status: StatusCode, body: impl Into<Cow<'static, str>>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body.into().into_owned())));
    *response.status_mut() = status;
    response.headers_mut().insert(
        CONTENT_TYPE,
        hyper::header::HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    response
}
