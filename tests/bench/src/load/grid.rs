//! A grid without workers of its own, for a load program that brings its own.

use std::{future::Future, sync::Arc, time::Duration};

use anyhow::Context;
use e2e::{CommandLine, Grid, Options, Test};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use tokio::time::timeout;
use tonic::transport::{Channel, ClientTlsConfig, Endpoint};

use super::{authority::Authority, connection::Connection, metrics, process::Meter};

/// The timeout of one measurement, ample on any machine that could meet its bounds.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(240);

/// Three coordinators of `millgrid dev`, and the way to call them without the command line.
pub struct Loaded {
    /// The grid's processes and command line.
    pub grid: Test,
    /// Issues certificates of workers.
    pub authority: Arc<Authority>,
    /// URLs of all coordinators.
    pub endpoints: Vec<String>,
    client: ClientTlsConfig,
    /// The client's TLS configuration for bare connections.
    tls: Arc<ClientConfig>,
    settings: client::Settings,
}

impl Loaded {
    /// Starts a grid with this many real workers of two cpus.
    pub fn start(workers: u32) -> anyhow::Result<Self> {
        Self::start_with(Options {
            workers,
            cpus: 2,
            ..Options::default()
        })
    }

    /// Starts a grid with these options.
    pub fn start_with(options: Options) -> anyhow::Result<Self> {
        let grid = Grid::start(options);
        let authority = Authority::read(&grid.state().join("ca"))?;
        let read = |name: &str| {
            std::fs::read_to_string(grid.variable(name)).context("can't read a certificate")
        };
        let ca = read("MILLGRID_CA")?;
        let cert = read("MILLGRID_CERT")?;
        let key = read("MILLGRID_KEY")?;
        let client = authority.tls(&cert, &key);
        let tls = Arc::new(client_tls(&ca, &cert, &key)?);
        let endpoints: Vec<String> = grid
            .variable("MILLGRID_ENDPOINT")
            .split(',')
            .map(str::to_owned)
            .collect();
        let settings = client::Settings::new(endpoints.clone(), ca.into(), cert.into(), key.into());
        Ok(Self {
            grid,
            authority,
            endpoints,
            client,
            tls,
            settings,
        })
    }

    /// The client crate's own handle, with its retries.
    pub fn client(&self) -> anyhow::Result<client::Grid> {
        Ok(client::Grid::connect(self.settings.clone())?)
    }

    /// The same, for the coordinator of this name alone.
    pub async fn client_of(&self, name: &str) -> anyhow::Result<client::Grid> {
        let status = self.client()?.cluster().status(Default::default()).await?;
        let member = status
            .members
            .into_iter()
            .find(|member| member.name == name)
            .context("no such member")?;
        let mut settings = self.settings.clone();
        settings.endpoints = vec![member.address];
        Ok(client::Grid::connect(settings)?)
    }

    /// A connection as a client, to the coordinator of this number.
    pub async fn channel(&self, number: usize) -> anyhow::Result<Channel> {
        let url = &self.endpoints[number % self.endpoints.len()];
        let endpoint = Endpoint::from_shared(url.clone())?
            .connect_timeout(Duration::from_secs(5))
            .tcp_nodelay(true)
            .initial_connection_window_size(4 << 20)
            .initial_stream_window_size(1 << 20)
            .tls_config(self.client.clone())?;
        endpoint.connect().await.context("no connection")
    }

    /// A bare HTTP/2 connection to the coordinator of this number, and its URL.
    pub async fn connection(&self, number: usize) -> anyhow::Result<(Connection, http::Uri)> {
        let url = &self.endpoints[number % self.endpoints.len()];
        self.connection_to(url).await
    }

    /// The same for any server that accepts the grid's certificates.
    pub async fn connection_to(&self, url: &str) -> anyhow::Result<(Connection, http::Uri)> {
        let address = url.trim_start_matches("https://");
        Ok((
            Connection::open(address, Arc::clone(&self.tls)).await?,
            url.parse()?,
        ))
    }

    /// The leader's name and process.
    pub fn leader(&self) -> anyhow::Result<(String, u64)> {
        let name = self.grid.leader();
        let pid = self.pid(&name)?;
        Ok((name, pid))
    }

    /// A number that a coordinator publishes, by its whole name.
    pub fn metric(&self, coordinator: &str, name: &str) -> anyhow::Result<f64> {
        let process = self.grid.process(coordinator);
        let listeners = process["listeners"]
            .as_array()
            .context("a coordinator without listeners")?;
        let address = listeners.iter().find(|listener| listener["name"] == "http");
        let address = address
            .and_then(|http| http["address"].as_str())
            .context("no address for http")?;
        let address = address.trim_start_matches("https://");
        metrics::value(
            &metrics::fetch(address, ClientConfig::clone(&self.tls))?,
            name,
        )
    }

    /// Measures what the coordinators and this program use from now on, the leader first.
    pub fn meter(&self) -> anyhow::Result<Meter> {
        let (leader, pid) = self.leader()?;
        let mut processes = vec![(format!("leader {leader}"), pid)];
        for name in ["c1", "c2", "c3"]
            .into_iter()
            .filter(|name| *name != leader)
        {
            processes.push((name.to_owned(), self.pid(name)?));
        }
        processes.push(("load program".to_owned(), std::process::id().into()));
        Meter::start(processes)
    }

    /// The process of a coordinator.
    pub fn pid(&self, name: &str) -> anyhow::Result<u64> {
        self.grid.process(name)["pid"]
            .as_u64()
            .with_context(|| format!("{name} has no pid"))
    }
}

/// Runs a measurement within `MEASUREMENT_TIMEOUT`. An error is printed at once, because dropping the grid compares its replicas,
/// which may panic before the caller sees the error.
pub fn carry<T>(measurement: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    carry_within(MEASUREMENT_TIMEOUT, measurement)
}

/// Like [`carry`], with another timeout.
pub fn carry_within<T>(
    limit: Duration,
    measurement: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let limited = async {
        timeout(limit, measurement)
            .await
            .context("it doesn't come to an end")?
    };
    runtime()?
        .block_on(limited)
        .inspect_err(|error| eprintln!("error: {error:#}"))
}

fn client_tls(ca_pem: &str, cert_pem: &str, key_pem: &str) -> anyhow::Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca_pem.as_bytes())?)?;
    let certificates = vec![CertificateDer::from_pem_slice(cert_pem.as_bytes())?];
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_client_auth_cert(
            certificates,
            PrivateKeyDer::from_pem_slice(key_pem.as_bytes())?,
        )?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

/// The load program's runtime. One thread is enough; more would compete for the cores that the grid needs.
fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .context("no runtime")
}
