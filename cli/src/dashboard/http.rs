//! HTTP: the page's files, and the upgrade to its WebSocket.

use std::sync::Arc;

use cli_base::loopback::{Connection, Handler, Request, Response, TEXT, response};
use hyper::{
    Method, StatusCode,
    header::{self, HeaderValue},
};

use super::{Server, socket};

/// The files of the page: path, media type and content.
const FILES: [(&str, &str, &[u8]); 5] = [
    (
        "/index.html",
        "text/html; charset=utf-8",
        include_bytes!("../../ui/dist/index.html"),
    ),
    (
        "/app.js",
        "text/javascript; charset=utf-8",
        include_bytes!("../../ui/dist/app.js"),
    ),
    (
        "/app.css",
        "text/css; charset=utf-8",
        include_bytes!("../../ui/dist/app.css"),
    ),
    (
        "/icon.svg",
        "image/svg+xml",
        include_bytes!("../../ui/dist/icon.svg"),
    ),
    (
        "/licenses.txt",
        TEXT,
        include_bytes!("../../ui/dist/licenses.txt"),
    ),
];

/// The headers of every response.
const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    // The next process on this port may be of another release.
    ("cache-control", "no-cache"),
];

impl Handler for Server {
    /// Only WebSockets sign in, and a tab has one.
    const MAX_SIGNED_IN: usize = 64;

    async fn respond(self: Arc<Self>, request: Request, connection: Arc<Connection>) -> Response {
        let mut response = route(request, self, connection);
        for (name, value) in HEADERS {
            response
                .headers_mut()
                .insert(name, HeaderValue::from_static(value));
        }
        response
    }
}

fn route(request: Request, server: Arc<Server>, connection: Arc<Connection>) -> Response {
    let path = request.uri().path();
    if ![Method::GET, Method::HEAD].contains(request.method()) {
        let mut response = refuse(
            StatusCode::METHOD_NOT_ALLOWED,
            "only GET and HEAD are supported\n",
        );
        response
            .headers_mut()
            .insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
        return response;
    }
    if path == "/socket" {
        return upgrade(request, server, connection);
    }
    let path = if path == "/" { "/index.html" } else { path };
    match FILES.into_iter().find(|(known, _, _)| *known == path) {
        Some((_, media_type, content)) => response(StatusCode::OK, media_type, content),
        None => refuse(StatusCode::NOT_FOUND, "not found; the dashboard is at /\n"),
    }
}

fn upgrade(request: Request, server: Arc<Server>, connection: Arc<Connection>) -> Response {
    if !request.headers().contains_key(header::ORIGIN) {
        return refuse(
            StatusCode::FORBIDDEN,
            "only the dashboard's own page may make this request\n",
        );
    }
    let request = Some(request).filter(hyper_tungstenite::is_upgrade_request);
    let Some(Ok((response, upgraded))) =
        request.map(|mut request| hyper_tungstenite::upgrade(&mut request, Some(socket::config())))
    else {
        return refuse(StatusCode::BAD_REQUEST, "expected a WebSocket handshake\n");
    };
    tokio::spawn(async move {
        let Ok(stream) = upgraded.await else { return };
        tokio::select! {
            () = socket::serve(stream, &server, &connection) => {}
            () = connection.evicted() => {}
        }
    });
    response
}

fn refuse(status: StatusCode, reason: &'static str) -> Response {
    response(status, TEXT, reason)
}
