//! The HTTP server of the dashboard and of the AWS Batch gateway.
//!
//! Loopback is not private: other users and any web page can connect. A connection is anonymous until its handler has seen
//! a [`Secret`] and called [`Connection::sign_in`].

mod connections;
mod origin;
mod secret;

use std::{convert::Infallible, net::Ipv4Addr, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    StatusCode,
    body::Incoming,
    header::{self, HeaderValue},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    time::sleep,
};

use self::connections::Connections;
pub use self::{connections::Connection, secret::Secret};
use crate::failure::Failure;

pub type Request = hyper::Request<Incoming>;
pub type Response = hyper::Response<Full<Bytes>>;

/// The media type of plain text.
pub const TEXT: &str = "text/plain; charset=utf-8";

/// Connections that wait in the kernel to be accepted.
const BACKLOG: u32 = 4_096;
/// The pause after a failed `accept`, which usually means that the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);
/// The longest wait for a request. The AWS SDKs drop idle connections sooner, so they don't send on one as it closes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(130);
/// Browsers send the cookies of every other server on this host, whatever its port.
const MAX_HEADER_BYTES: usize = 64 << 10;

/// The application behind the server.
pub trait Handler: Send + Sync + 'static {
    /// Connections that may be signed in at once.
    const MAX_SIGNED_IN: usize;

    /// Answers a request whose `Host` and `Origin` have been checked.
    fn respond(
        self: Arc<Self>,
        request: Request,
        connection: Arc<Connection>,
    ) -> impl Future<Output = Response> + Send;
}

/// Listens on 127.0.0.1; with port 0, on any free port.
pub fn bind(port: u16) -> Result<TcpListener, Failure> {
    let listener = TcpSocket::new_v4().and_then(|socket| {
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, port).into())?;
        socket.listen(BACKLOG)
    });
    listener.map_err(|error| {
        Failure::local(format!("can't listen on 127.0.0.1:{port}: {error}"))
            .hint("stop the program that uses the port, or choose another `--port`")
    })
}

/// Serves connections until the process ends.
pub async fn serve<H: Handler>(listener: TcpListener, handler: H) {
    let handler = Arc::new(handler);
    let connections = Connections::new(H::MAX_SIGNED_IN);
    loop {
        if let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve_connection(
                stream,
                connections.admit().await,
                Arc::clone(&handler),
            ));
        } else {
            connections.evict_oldest().await;
            sleep(ACCEPT_PAUSE).await;
        }
    }
}

/// A response with a body.
pub fn response(status: StatusCode, media_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    response.headers_mut().insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    response
}

/// Serves one connection until it is closed, upgraded or evicted.
async fn serve_connection<H: Handler>(
    stream: TcpStream,
    connection: Arc<Connection>,
    handler: Arc<H>,
) {
    // Nagle's algorithm would delay the second of two small writes.
    let _ = stream.set_nodelay(true);
    let own = Arc::clone(&connection);
    let service = service_fn(move |request: Request| {
        let handler = Arc::clone(&handler);
        let connection = Arc::clone(&own);
        async move {
            if let Err(reason) = origin::check(request.headers()) {
                return Ok::<_, Infallible>(response(StatusCode::FORBIDDEN, TEXT, reason));
            }
            Ok(handler.respond(request, connection).await)
        }
    });
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(MAX_HEADER_BYTES);
    tokio::select! {
        // A broken connection concerns nobody else.
        _ = builder.serve_connection(TokioIo::new(stream), service).with_upgrades() => {}
        () = connection.evicted() => {}
    }
}
