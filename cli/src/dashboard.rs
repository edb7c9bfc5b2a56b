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

use std::sync::Arc;

use serde::Serialize;

pub use self::access::Access;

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
}

impl Server {
    /// A server that makes its calls to `grid`.
    pub fn new(grid: client::Grid, session: Session, access: Arc<Access>) -> Self {
        Self {
            grid,
            session,
            access,
        }
    }
}
