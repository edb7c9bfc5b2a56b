//! The server of `millgrid ui`: it serves the dashboard's page on loopback, and makes the page's calls with the user's
//! certificate. `docs/design/dashboard.md` has the protocol and the reasons.
//!
//! Loopback is not private. Other users and any web page can connect, so only the static files are served without a
//! token.

mod access;
mod frame;
mod http;
mod methods;
mod socket;

use std::{sync::Arc, time::Duration};

use serde::Serialize;
use tokio::{net::TcpListener, sync::Semaphore, time::sleep};

pub use self::access::Access;

/// HTTP connections that are served at once; further ones wait. A WebSocket doesn't count.
const MAX_CONNECTIONS: usize = 128;
/// Open WebSockets; a tab has one.
const MAX_SOCKETS: usize = 64;
/// The pause after a failed `accept`, which usually means that the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The facts about this process that the page is told.
#[derive(Debug, Clone, Serialize)]
pub struct Session {
    /// Whether writes are refused.
    pub read_only: bool,
    /// The release of this program.
    pub version: &'static str,
    /// The name of the context.
    pub context: String,
    /// The global options that a command needs to reach the same grid.
    pub flags: Vec<String>,
}

/// The state that all connections share.
pub struct Server {
    grid: client::Grid,
    session: Session,
    access: Arc<Access>,
    sockets: Arc<Semaphore>,
}

impl Server {
    /// A server that makes its calls to `grid`.
    pub fn new(grid: client::Grid, session: Session, access: Arc<Access>) -> Self {
        Self { grid, session, access, sockets: Arc::new(Semaphore::new(MAX_SOCKETS)) }
    }

    /// Serves connections until the process ends.
    pub async fn serve(self, listener: TcpListener) {
        let (server, connections) = (Arc::new(self), Arc::new(Semaphore::new(MAX_CONNECTIONS)));
        while let Ok(permit) = Arc::clone(&connections).acquire_owned().await {
            let Ok((stream, _)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let server = Arc::clone(&server);
            tokio::spawn(async move {
                http::serve(stream, server).await;
                drop(permit);
            });
        }
    }
}
