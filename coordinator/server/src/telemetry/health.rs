//! Liveness and readiness checks for load balancers, over plain HTTP and without a certificate. They reveal nothing
//! else.

use std::{sync::Arc, time::Duration};

use hyper::{Method, StatusCode};
use tokio::{net::TcpListener, time::timeout};
use tracing::warn;

use crate::{
    api::{balancer, listener::next_connection, permits::Permits},
    cluster::member::Member,
    telemetry::http::{converse, readiness, text},
};

/// Concurrent connections. One address gets no more than it leaves free.
const CONNECTIONS: usize = 256;
/// Timeout for reading a request's headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest life of a connection, so that a peer that never reads can't hold a slot.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(60);

/// Serves for as long as the process lives.
pub async fn serve(member: Arc<Member>, listener: TcpListener) {
    let permits = Permits::new(CONNECTIONS);
    loop {
        let (mut stream, address) = next_connection(
            &listener,
            |error| warn!(%error, "can't accept a health check connection"),
        )
        .await;
        let Some(permit) = permits.take(&address.ip()) else {
            continue;
        };
        let member = Arc::clone(&member);
        tokio::spawn(async move {
            // A load balancer that sends the header sends it with its health checks, too.
            if balancer::caller(&mut stream, address, &member.config.proxy_subnets)
                .await
                .is_err()
            {
                return;
            }
            let _ = timeout(
                MAX_CONNECTION_AGE,
                converse(member, Box::new(stream), HEADER_TIMEOUT, 8 << 10, answer),
            )
            .await;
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
        (&Method::GET | &Method::HEAD, "/readyz") if readiness(member).is_ok() => {
            text(StatusCode::OK, "ok\n")
        }
        (&Method::GET | &Method::HEAD, "/readyz") => {
            text(StatusCode::SERVICE_UNAVAILABLE, "not ready\n")
        }
        _ => text(StatusCode::NOT_FOUND, ""),
    }
}
