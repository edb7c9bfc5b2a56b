//! A TCP connection through a proxy, by HTTP's `CONNECT` (RFC 9110, section 9.3.6).
//!
//! hyper-util's `Tunnel` hides the status, which tells a forbidden port from a coordinator that is down.

use std::{
    collections::BTreeMap,
    io,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use tonic::transport::Uri;

use super::{Proxy, Server};
use crate::socket;

/// The limits on the head of a proxy's answer.
const MAX_HEAD_BYTES: usize = 16 << 10;
const MAX_HEADERS: usize = 100;

/// A login that a proxy has refused isn't sent again for this long, since repeated failures can lock its account.
const REFUSAL_MEMORY: Duration = Duration::from_secs(15 * 60);

/// The time and the status of the last refusal of each login. A process has several clients, and its user one account.
static REFUSALS: Mutex<Refusals> = Mutex::new(BTreeMap::new());
type Refusals = BTreeMap<Server, (Instant, u16)>;

impl Proxy {
    /// Opens a connection to the host and port of a URL.
    ///
    /// # Errors
    /// The proxy can't be used, refuses, or takes longer than `limit`. The message doesn't name the proxy. After it has
    /// refused its login, this process doesn't ask it again for 15 minutes, and repeats that error.
    pub async fn tunnel(&self, target: &Uri, limit: Duration) -> io::Result<TcpStream> {
        let Some(server) = &self.server else {
            return Err(io::Error::other(
                "it is not of the form http://[USER:PASSWORD@]HOST:PORT",
            ));
        };

        if let Some(status) = server.recent_refusal() {
            return Err(refused(status, target));
        }

        let opened = timeout(limit, server.tunnel(target, limit)).await;
        opened.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "it doesn't answer"))?
    }

    /// Whether the proxy has lately refused its login.
    pub(crate) fn refuses_login(&self) -> bool {
        self.server
            .as_ref()
            .and_then(Server::recent_refusal)
            .is_some()
    }
}

impl Server {
    fn recent_refusal(&self) -> Option<u16> {
        let (time, status) = *refusals().get(self)?;
        (time.elapsed() < REFUSAL_MEMORY).then_some(status)
    }

    async fn tunnel(&self, target: &Uri, limit: Duration) -> io::Result<TcpStream> {
        let host = target.host().unwrap_or_default();
        let port = port_of(target);
        let authorization = match &self.login {
            Some(login) => format!("Proxy-Authorization: Basic {login}\r\n"),
            None => String::new(),
        };
        let request =
            format!("CONNECT {host}:{port} HTTP/1.1\r\nHost: {host}:{port}\r\n{authorization}\r\n");

        let own_url =
            Uri::try_from(format!("http://{}", self.address)).map_err(io::Error::other)?;
        let mut stream = socket::connect(own_url, limit).await?;
        stream.write_all(request.as_bytes()).await?;

        let status = read_status(&mut stream).await?;
        if (200..300).contains(&status) {
            return Ok(stream);
        }
        if is_about_login(status) {
            refusals().insert(self.clone(), (Instant::now(), status));
        }
        Err(refused(status, target))
    }
}

fn refusals() -> MutexGuard<'static, Refusals> {
    REFUSALS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn port_of(target: &Uri) -> u16 {
    target.port_u16().unwrap_or(443)
}

fn is_about_login(status: u16) -> bool {
    matches!(status, 401 | 407)
}

fn refused(status: u16, target: &Uri) -> io::Error {
    let advice = if is_about_login(status) {
        "it needs the right login, as in http://USER:PASSWORD@HOST:PORT"
    } else if status >= 500 {
        "it may be unable to reach the coordinator"
    } else {
        "ask its administrator to allow this host and port"
    };

    let port = port_of(target);
    io::Error::other(format!(
        "it refused CONNECT to port {port} with status {status}; {advice}"
    ))
}

/// Reads the head of the answer. Nothing follows it in a tunnel, since a TLS server waits for its client.
async fn read_status(stream: &mut TcpStream) -> io::Result<u16> {
    let mut head = vec![0; MAX_HEAD_BYTES];
    let mut length = 0;
    while length < MAX_HEAD_BYTES {
        match stream.read(&mut head[length..]).await? {
            0 => return Err(io::Error::other("it closed the connection")),
            bytes => length += bytes,
        }

        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut response = httparse::Response::new(&mut headers);
        match response.parse(&head[..length]) {
            Ok(httparse::Status::Complete(_)) => return Ok(response.code.unwrap_or_default()),
            Ok(httparse::Status::Partial) => {}
            Err(_) => break,
        }
    }
    Err(io::Error::other("its answer is not that of an HTTP proxy"))
}
