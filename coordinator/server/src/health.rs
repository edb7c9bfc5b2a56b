//! Liveness and readiness checks for load balancers, over plain HTTP and without a certificate. They reveal nothing
//! else.

use std::{convert::Infallible, sync::Arc, time::Duration};

use hyper::{Method, StatusCode, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    net::TcpListener,
    time::{sleep, timeout},
};
use tracing::warn;

use crate::{
    balancer,
    http::{readiness, text},
    member::Member,
    permits::Permits,
};

/// Concurrent connections. One address gets no more than it leaves free.
const CONNECTIONS: usize = 256;
/// Timeout for reading a request's headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest life of a connection, so that a peer that never reads can't hold a slot.
const LIFE: Duration = Duration::from_secs(60);

/// Serves for as long as the process lives.
pub async fn serve(member: Arc<Member>, listener: TcpListener) {
    let permits = Permits::new(CONNECTIONS);
    loop {
        let (mut stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // Out of file descriptors, most likely: without a pause this would spin until one is free.
                warn!(%error, "can't accept a question for health");
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let Some(permit) = permits.take(&address.ip()) else { continue };
        let member = Arc::clone(&member);
        tokio::spawn(async move {
            // A load balancer that sends the header sends it with its health checks, too.
            if balancer::caller(&mut stream, address, &member.config().proxy_subnets).await.is_err() {
                return;
            }
            let service = service_fn(|request| {
                let answer = answer(&member, &request);
                async { Ok::<_, Infallible>(answer) }
            });
            let mut builder = http1::Builder::new();
            builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(8 << 10);
            // A malformed request or a disconnect affects only this connection.
            let _ = timeout(LIFE, builder.serve_connection(TokioIo::new(stream), service)).await;
            drop(permit);
        });
    }
}

fn answer(
    member: &Member,
    request: &hyper::Request<hyper::body::Incoming>,
) -> hyper::Response<http_body_util::Full<bytes::Bytes>> {
    match (request.method(), request.uri().path()) {
        (&Method::GET | &Method::HEAD, "/livez") => text(StatusCode::OK, "ok\n"),
        (&Method::GET | &Method::HEAD, "/readyz") if readiness(member).is_ok() => text(StatusCode::OK, "ok\n"),
        (&Method::GET | &Method::HEAD, "/readyz") => text(StatusCode::SERVICE_UNAVAILABLE, "not ready\n"),
        _ => text(StatusCode::NOT_FOUND, ""),
    }
}
