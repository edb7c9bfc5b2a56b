//! HTTP: the page's files, and the upgrade to its WebSocket.

use std::{convert::Infallible, future::ready, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    HeaderMap, Method, Request, StatusCode,
    body::Incoming,
    header::{self, HeaderValue},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpStream;

use super::{Server, socket};

type Response = hyper::Response<Full<Bytes>>;

const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Browsers send the cookies of every other server on this host, whatever its port.
const MAX_HEADER_BYTES: usize = 64 << 10;

const TEXT: &str = "text/plain; charset=utf-8";

/// The files of the page: path, media type and content.
const FILES: [(&str, &str, &[u8]); 5] = [
    ("/index.html", "text/html; charset=utf-8", include_bytes!("../../ui/dist/index.html")),
    ("/app.js", "text/javascript; charset=utf-8", include_bytes!("../../ui/dist/app.js")),
    ("/app.css", "text/css; charset=utf-8", include_bytes!("../../ui/dist/app.css")),
    ("/icon.svg", "image/svg+xml", include_bytes!("../../ui/dist/icon.svg")),
    ("/licenses.txt", TEXT, include_bytes!("../../ui/dist/licenses.txt")),
];

/// The headers of every response.
const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    // The next process on this port may be of another release.
    ("cache-control", "no-cache"),
];

/// Serves one connection until it is closed or upgraded.
pub async fn serve(stream: TcpStream, server: Arc<Server>) {
    // An answer is two small frames, of which Nagle's algorithm would delay the second.
    let _ = stream.set_nodelay(true);
    let service = service_fn(move |request| {
        let mut response = respond(request, &server);
        for (name, value) in HEADERS {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        ready(Ok::<_, Infallible>(response))
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(MAX_HEADER_BYTES);
    // A broken connection concerns nobody else.
    let _ = builder.serve_connection(TokioIo::new(stream), service).with_upgrades().await;
}

fn respond(request: Request<Incoming>, server: &Arc<Server>) -> Response {
    let path = request.uri().path();
    if let Err(reason) = check_origin(request.headers(), path == "/socket") {
        return refuse(StatusCode::FORBIDDEN, reason);
    }
    if ![Method::GET, Method::HEAD].contains(request.method()) {
        let mut response = refuse(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are supported\n");
        response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
        return response;
    }
    if path == "/socket" {
        return upgrade(request, server);
    }
    let path = if path == "/" { "/index.html" } else { path };
    match FILES.into_iter().find(|(known, _, _)| *known == path) {
        Some((_, media_type, content)) => response(StatusCode::OK, media_type, content),
        None => refuse(StatusCode::NOT_FOUND, "not found; the dashboard is at /\n"),
    }
}

/// Refuses a `Host` that is not a loopback name, which defeats DNS rebinding, and an `Origin` that is another site. Any
/// port passes, so that a tunnel may use another one.
fn check_origin(headers: &HeaderMap, needs_origin: bool) -> Result<(), &'static str> {
    let hosts: Vec<_> = headers.get_all(header::HOST).iter().map(|host| host.to_str().unwrap_or_default()).collect();
    let host = if let [host] = hosts[..] { host } else { "" };
    let without_port = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    let name = without_port.map_or(host, |(name, _)| name);
    if !["127.0.0.1", "localhost", "[::1]"].iter().any(|loopback| name.eq_ignore_ascii_case(loopback)) {
        return Err("the dashboard is served only as 127.0.0.1 or localhost; from another machine, use `ssh -L`\n");
    }
    let own = format!("http://{host}");
    let is_foreign = headers.get_all(header::ORIGIN).iter().any(|origin| origin.as_bytes() != own.as_bytes());
    if is_foreign || (needs_origin && !headers.contains_key(header::ORIGIN)) {
        return Err("only the dashboard's own page may make this request\n");
    }
    Ok(())
}

fn upgrade(request: Request<Incoming>, server: &Arc<Server>) -> Response {
    let Ok(permit) = Arc::clone(&server.sockets).try_acquire_owned() else {
        return refuse(StatusCode::SERVICE_UNAVAILABLE, "too many tabs are open; close some\n");
    };
    let request = Some(request).filter(hyper_tungstenite::is_upgrade_request);
    let Some(Ok((response, upgraded))) =
        request.map(|mut request| hyper_tungstenite::upgrade(&mut request, Some(socket::config())))
    else {
        return refuse(StatusCode::BAD_REQUEST, "expected a WebSocket handshake\n");
    };
    let server = Arc::clone(server);
    tokio::spawn(async move {
        if let Ok(stream) = upgraded.await {
            socket::serve(stream, &server).await;
        }
        drop(permit);
    });
    response
}

fn refuse(status: StatusCode, reason: &'static str) -> Response {
    response(status, TEXT, reason.as_bytes())
}

fn response(status: StatusCode, media_type: &'static str, content: &'static [u8]) -> Response {
    let mut response = Response::new(Full::new(Bytes::from_static(content)));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(hosts: &[&'static str], origin: Option<&'static str>, needs_origin: bool) -> bool {
        let hosts = hosts.iter().map(|host| (header::HOST, *host));
        let headers = hosts.chain(origin.map(|origin| (header::ORIGIN, origin)));
        let headers: HeaderMap = headers.map(|(name, value)| (name, HeaderValue::from_static(value))).collect();
        check_origin(&headers, needs_origin).is_ok()
    }

    #[test]
    fn the_host_must_be_a_loopback_name() {
        for host in ["127.0.0.1:7270", "localhost:9000", "LOCALHOST", "[::1]:7270", "[::1]"] {
            assert!(passes(&[host], None, false), "{host}");
        }
        for host in ["", "example.org:7270", "localhost.example.org", "localhost:1@example.org", "0.0.0.0:7270"] {
            assert!(!passes(&[host], None, false), "{host}");
        }
        assert!(!passes(&[], None, false) && !passes(&["localhost", "example.org"], None, false));
    }

    #[test]
    fn the_origin_must_be_the_host() {
        let host = ["localhost:7270"];
        assert!(passes(&host, Some("http://localhost:7270"), true) && !passes(&host, None, true));
        for origin in ["null", "http://localhost:8888", "http://localhost", "https://localhost:7270", "http://a.org"] {
            assert!(!passes(&host, Some(origin), false), "{origin}");
        }
    }
}
