//! Connections that count as dead after the same time of silence.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use reqwest::Client;
use rustls::RootCertStore;
use tokio::time::Instant;
use url::Url;

use super::lock;
use crate::{Failure, has_tls, is_near, transport};

/// The most idle connections to one server, and so the most requests that should run at once.
pub const MAX_CONNECTIONS: usize = 128;

const FIRST_SILENCE: Duration = Duration::from_secs(8);
const MAX_SILENCE: Duration = Duration::from_secs(64);
/// The kernel's pauses between tries to connect double, so a longer wait would miss the end of an outage.
const MAX_CONNECT_TIME: Duration = Duration::from_secs(16);
/// A try to connect ends this long before the limit of silence, so that a try which reaches that limit was connected.
const CONNECT_MARGIN: Duration = Duration::from_secs(1);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Pool {
    silence: Duration,
    created: Instant,
    clients: Mutex<BTreeMap<Route, Client>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    has_tls: bool,
    avoids_proxy: bool,
}

impl Pool {
    pub fn first() -> Arc<Self> {
        Self::new(FIRST_SILENCE)
    }

    /// An empty pool that waits twice as long.
    pub fn successor(&self) -> Arc<Self> {
        Self::new(MAX_SILENCE.min(self.silence * 2))
    }

    fn new(silence: Duration) -> Arc<Self> {
        Arc::new(Self {
            silence,
            created: Instant::now(),
            clients: Mutex::default(),
        })
    }

    pub fn silence(&self) -> Duration {
        self.silence
    }

    /// The factor by which timeouts have raised the limits.
    pub fn growth(&self) -> u32 {
        (self.silence.as_secs() / FIRST_SILENCE.as_secs()) as u32
    }

    pub fn is_most_patient(&self) -> bool {
        self.silence == MAX_SILENCE
    }

    /// Whether the timeout that led to this pool is so long ago that the first limit may apply again.
    pub fn has_outlived_its_cause(&self) -> bool {
        self.silence > FIRST_SILENCE && self.created.elapsed() > self.silence * 4
    }

    pub fn client(&self, url: &Url) -> Result<Client, Failure> {
        let route = Route {
            has_tls: has_tls(url),
            avoids_proxy: is_near(url),
        };

        let mut clients = lock(&self.clients);
        if let Some(client) = clients.get(&route) {
            return Ok(client.clone());
        }
        let client = self.build(route)?;
        clients.insert(route, client.clone());
        Ok(client)
    }

    fn build(&self, route: Route) -> Result<Client, Failure> {
        let tls = if route.has_tls {
            transport::native_tls().map_err(Failure::Authorities)?
        } else {
            transport::tls_with(RootCertStore::empty())
        };

        let probes = self.silence.as_secs() / KEEPALIVE_INTERVAL.as_secs() - 1;
        let mut builder = transport::builder(&tls)
            .pool_max_idle_per_host(MAX_CONNECTIONS)
            .connect_timeout(MAX_CONNECT_TIME.min(self.silence - CONNECT_MARGIN))
            .tcp_keepalive(KEEPALIVE_INTERVAL)
            .tcp_keepalive_interval(KEEPALIVE_INTERVAL)
            .tcp_keepalive_retries(probes as u32);
        #[cfg(target_os = "linux")]
        {
            builder = builder.tcp_user_timeout(self.silence);
        }
        if route.avoids_proxy {
            builder = builder.no_proxy();
        }
        Ok(transport::build(builder))
    }
}
