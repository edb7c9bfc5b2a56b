//! An authority, coordinators and callers for the tests.

use std::{
    future::Future,
    sync::Arc,
    time::{Duration, Instant},
};

use coordinator::{
    api::serve::{Addresses, Listeners},
    auth::tls,
    cluster::member::Member,
    config::Config,
    exit::{Ending, Exit},
};
use proto::v1::{
    self, BootstrapRequest, GetMemberRequest, cluster_service_client::ClusterServiceClient,
};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair,
};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
};
use tempfile::TempDir;
use tokio::{net::TcpStream, runtime::Runtime};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tonic::{
    Status,
    transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity},
};
use tonic_types::StatusExt;

/// A certificate authority in a folder of its own.
pub struct Authority {
    pub folder: TempDir,
    issuer: Issuer<'static, KeyPair>,
    pub pem: String,
}

/// A certificate and its key, as PEM.
#[derive(Clone)]
pub struct Issued {
    pub certificate: String,
    pub key: String,
}

impl Authority {
    pub fn new() -> Authority {
        let folder = tempfile::tempdir().unwrap();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name = name("millgrid", "authority", "test");
        let pem = params.self_signed(&key).unwrap().pem();
        std::fs::write(folder.path().join("ca.pem"), &pem).unwrap();
        Authority {
            folder,
            issuer: Issuer::new(params, key),
            pem,
        }
    }

    pub fn issue(&self, organization: &str, unit: &str, common: &str) -> Issued {
        let key = KeyPair::generate().unwrap();
        let mut params =
            CertificateParams::new(vec!["localhost".to_owned(), "127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name = name(organization, unit, common);
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ClientAuth,
            ExtendedKeyUsagePurpose::ServerAuth,
        ];
        let certificate = params.signed_by(&key, &self.issuer).unwrap().pem();
        Issued {
            certificate,
            key: key.serialize_pem(),
        }
    }

    /// An intermediate authority with this subject; its certificate is to be shown behind those that it signs.
    pub fn below(&self, unit: &str, common: &str) -> Authority {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.distinguished_name = name("millgrid", unit, common);
        let pem = params.signed_by(&key, &self.issuer).unwrap().pem();
        Authority {
            folder: tempfile::tempdir().unwrap(),
            issuer: Issuer::new(params, key),
            pem,
        }
    }

    /// A connection with the certificate `issued`, or an anonymous one.
    pub async fn connect(
        &self,
        port: u16,
        issued: Option<&Issued>,
    ) -> Result<Channel, tonic::transport::Error> {
        let mut tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(&self.pem));
        if let Some(issued) = issued {
            tls = tls.identity(Identity::from_pem(&issued.certificate, &issued.key));
        }
        Endpoint::from_shared(format!("https://127.0.0.1:{port}"))?
            .tls_config(tls)?
            .connect()
            .await
    }

    /// A connection as the client `alice`.
    pub async fn client(&self, node: &Node) -> Channel {
        let alice = self.issue("millgrid", "client", "alice");
        self.connect(node.addresses.grpc.port(), Some(&alice))
            .await
            .unwrap()
    }

    fn write(&self, name: &str) {
        let issued = self.issue("millgrid", "coordinator", name);
        let at = |ending: &str| self.folder.path().join(format!("{name}.{ending}"));
        std::fs::write(at("pem"), issued.certificate).unwrap();
        std::fs::write(at("key"), issued.key).unwrap();
    }
}

fn name(organization: &str, unit: &str, common: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, organization);
    name.push(DnType::OrganizationalUnitName, unit);
    name.push(DnType::CommonName, common);
    name
}

/// One coordinator, with runtimes of its own that die with it.
pub struct Node {
    pub config: Config,
    pub addresses: Addresses,
    pub member: Arc<Member>,
    ending: Ending,
    pub runtime: Runtime,
    peers: Runtime,
}

impl Node {
    /// Starts a new coordinator on free ports.
    pub fn new(authority: &Authority, name: &str) -> Node {
        authority.write(name);
        let line = format!(
            "millgrid-coordinator --name {name} --data-dir {folder}/{name} \
             --address https://unknown --peer-address unknown:0 \
             --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 --http-listen 127.0.0.1:0 --health-listen 127.0.0.1:0 \
             --ca {folder}/ca.pem --cert {folder}/{name}.pem --key {folder}/{name}.key \
             --election fast --max-connections 1000 --snapshot-commands 100 \
             --snapshot-mib 1 --log-entries-kept 10 --history-pause 100ms",
            folder = authority.folder.path().display()
        );
        Node::start(coordinator::config::load(line.split(' ')).unwrap().1)
    }

    /// Starts a coordinator on the data directory and ports of `config`.
    pub fn start(mut config: Config) -> Node {
        let runtime = Runtime::new().unwrap();
        let peers = Runtime::new().unwrap();
        let ending = Ending::default();
        let started = std::thread::scope(|scope| {
            let running = scope.spawn(|| {
                runtime.block_on(async {
                    let tls = tls::load(&config).unwrap();
                    let listeners = eventually_bound(&config).await;
                    let addresses = listeners.addresses().unwrap();
                    (config.listen, config.peer_listen, config.http_listen) =
                        (addresses.grpc, addresses.peer, addresses.http);
                    config.address = format!("https://{}", addresses.grpc);
                    config.peer_address = addresses.peer.to_string();
                    let member =
                        Member::open(config.clone(), tls, ending.clone(), peers.handle().clone())
                            .await
                            .unwrap();
                    coordinator::api::services::serve(listeners, &member, &ending).unwrap();
                    (addresses, member)
                })
            });
            running.join().unwrap()
        });
        let (addresses, member) = started;
        Node {
            config,
            addresses,
            member,
            ending,
            runtime,
            peers,
        }
    }

    /// Stops the coordinator, and returns its configuration for a restart.
    pub fn stop(self) -> Config {
        let Node {
            config,
            member,
            runtime,
            peers,
            ending,
            ..
        } = self;
        assert_eq!(ending.decided(), None, "{} has failed", config.name);
        std::thread::spawn(move || {
            if let Ok(running) = member.running() {
                running.stop();
            }
            drop(member);
            for runtime in [runtime, peers] {
                runtime.shutdown_timeout(Duration::from_secs(5));
            }
        })
        .join()
        .unwrap();
        config
    }

    /// Waits until the coordinator ends by itself; returns its exit status and configuration.
    pub async fn ended(self) -> (Exit, Config) {
        let exit = self.ending.wait().await;
        let Node {
            config,
            member,
            runtime,
            peers,
            ..
        } = self;
        drop(member);
        runtime.shutdown_background();
        peers.shutdown_background();
        (exit, config)
    }

    pub fn leads(&self) -> bool {
        self.member
            .running()
            .is_ok_and(|running| running.figures().leading == 1)
    }

    pub fn snapshots(&self) -> usize {
        std::fs::read_dir(self.config.data_dir.join("snapshots")).map_or(0, Iterator::count)
    }
}

/// A port that was given back a moment ago may still be closing.
async fn eventually_bound(config: &Config) -> Listeners {
    eventually("the ports are free", || async {
        Listeners::bind(config).await.ok()
    })
    .await
}

/// Three coordinators of one cluster.
pub async fn three(authority: &Authority) -> Vec<Node> {
    let nodes: Vec<Node> = ["c1", "c2", "c3"]
        .iter()
        .map(|name| Node::new(authority, name))
        .collect();
    let request = record(authority, &nodes).await;
    for node in &nodes {
        let mut client = ClusterServiceClient::new(authority.client(node).await);
        let member = client
            .bootstrap(request.clone())
            .await
            .unwrap()
            .into_inner();
        assert_eq!(member.cluster_id, "test");
    }
    nodes
}

/// The bootstrap request that makes `nodes` the members.
pub async fn record(authority: &Authority, nodes: &[Node]) -> BootstrapRequest {
    let mut members = Vec::new();
    for node in nodes {
        let mut client = ClusterServiceClient::new(authority.client(node).await);
        members.push(
            client
                .get_member(GetMemberRequest {})
                .await
                .unwrap()
                .into_inner(),
        );
    }
    BootstrapRequest {
        cluster_id: "test".to_owned(),
        members,
        single: nodes.len() == 1,
    }
}

/// Waits for a leader, and returns its position in `nodes`.
pub async fn leader(nodes: &[Node]) -> usize {
    eventually("somebody leads", || async {
        nodes.iter().position(Node::leads)
    })
    .await
}

/// Asks until there is an answer.
pub async fn eventually<T, F: Future<Output = Option<T>>>(
    what: &str,
    mut ask: impl FnMut() -> F,
) -> T {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        if let Some(answer) = ask().await {
            return answer;
        }
        assert!(Instant::now() < deadline, "not within a minute: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The stable reason of a refusal.
pub fn reason(status: &Status) -> String {
    status
        .get_details_error_info()
        .map(|info| info.reason)
        .unwrap_or_default()
}

/// A submit of one task of `true`.
pub fn submit(request_id: &str) -> v1::SubmitJobRequest {
    v1::SubmitJobRequest {
        request_id: request_id.to_owned(),
        spec: Some(Box::new(v1::JobSpec {
            name: "test".to_owned(),
            command: vec!["true".to_owned()],
            ..Default::default()
        })),
    }
}

/// A raw TLS connection with the client certificate of `alice`.
pub async fn secured(authority: &Authority, port: u16) -> TlsStream<TcpStream> {
    let issued = authority.issue("millgrid", "client", "alice");
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(authority.folder.path().join("ca.pem")).unwrap())
        .unwrap();
    let config =
        ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(
                vec![CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap()],
                PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).unwrap(),
            )
            .unwrap();
    let plain = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    TlsConnector::from(Arc::new(config))
        .connect(ServerName::try_from("localhost").unwrap(), plain)
        .await
        .unwrap()
}
