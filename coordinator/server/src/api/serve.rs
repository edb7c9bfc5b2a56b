//! The listeners and the services behind them.

use std::{convert::Infallible, io, net::SocketAddr, sync::Arc, time::Duration};

use proto::internal::{
    peer_service_server::PeerServiceServer, relay_service_server::RelayServiceServer,
};
use tokio::{net::TcpListener, runtime::Handle, sync::mpsc};
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::transport::Server;
use tracing::{error, warn};

use crate::{
    api::{
        listener::{self, Connection, Terms},
        memory_budget::Accounts,
        relay::Relays,
        routes::Routes,
    },
    auth::tls::Port,
    cluster::{channels, member::Member, peers::PeerListener},
    config::{Config, HEALTH},
    exit::{Ending, Exit},
    telemetry::{health, http},
};

/// Bytes with which every HTTP/2 connection begins (RFC 9113, section 3.4). From then on it has to answer pings, which
/// it can't in the middle of a frame.
const HTTP2_PREFACE: usize = 24;

/// Bound ports, before anything is served on them.
pub struct Listeners {
    grpc: TcpListener,
    peer: TcpListener,
    http: TcpListener,
    health: Option<TcpListener>,
}

/// A coordinator's listen addresses.
#[derive(Debug, Clone, Copy)]
pub struct Addresses {
    /// The listen address for clients and workers.
    pub grpc: SocketAddr,
    /// The listen address for the other coordinators.
    pub peer: SocketAddr,
    /// The listen address for health and metrics.
    pub http: SocketAddr,
    /// The listen address for load balancers.
    pub health: Option<SocketAddr>,
}

impl Listeners {
    /// Binds what `config` names. The error says which key.
    pub async fn bind(config: &Config) -> io::Result<Self> {
        let bind = |field: &'static str, address: SocketAddr| async move {
            TcpListener::bind(address).await.map_err(|error| {
                io::Error::new(
                    error.kind(),
                    format!("`{field}`: can't listen on {address}: {error}; choose another port"),
                )
            })
        };
        Ok(Self {
            grpc: bind("listen", config.listen).await?,
            peer: bind("peer_listen", config.peer_listen).await?,
            http: bind("http_listen", config.http_listen).await?,
            health: match config.health_listen {
                Some(address) => Some(bind("health_listen", address).await?),
                // The default port is optional: a second coordinator on this machine runs without it.
                None => bind("health_listen", HEALTH)
                    .await
                    .inspect_err(
                        |error| warn!(%error, "can't serve health checks for load balancers"),
                    )
                    .ok(),
            },
        })
    }

    /// The addresses as bound: port 0 has become a free one.
    pub fn addresses(&self) -> io::Result<Addresses> {
        let health = self
            .health
            .as_ref()
            .map(TcpListener::local_addr)
            .transpose()?;
        let grpc = self.grpc.local_addr()?;
        let peer = self.peer.local_addr()?;
        let http = self.http.local_addr()?;
        Ok(Addresses {
            grpc,
            peer,
            http,
            health,
        })
    }

    /// Serves `public` to clients and workers, and the peer port. The HTTP ports are served by the returned value.
    pub fn serve(
        self,
        member: Arc<Member>,
        public: Routes,
        ending: &Ending,
    ) -> io::Result<HttpPorts> {
        let tls = &member.tls;
        let most = member.config.max_connections;
        let accounts = Accounts::within(member.config.memory_bytes);
        let terms = |port, first_bytes| Terms {
            most,
            first_bytes,
            accounts: accounts.clone(),
            port,
            balancers: if port == Port::Public {
                member.config.proxy_subnets.as_slice().into()
            } else {
                Arc::default()
            },
            revoked: member.revoked.subscribe(),
        };
        let grpc = listener::accept(
            self.grpc,
            Arc::clone(tls),
            terms(Port::Public, HTTP2_PREFACE),
        );
        // After the first byte, the HTTP server's own header timeout applies.
        let web = listener::accept(self.http, Arc::clone(tls), terms(Port::Http, 1));
        run(server(1 << 20, 4 << 20), public, grpc, ending.clone());
        let network_runtime = Handle::current();
        {
            let _runtime = member.peer_runtime.enter();
            // A socket is watched by the runtime in which it was registered.
            let socket = TcpListener::from_std(self.peer.into_std()?)?;
            let peer = listener::accept(socket, Arc::clone(tls), terms(Port::Peers, HTTP2_PREFACE));
            run(
                server(8 << 20, 16 << 20),
                internal(&member, network_runtime),
                peer,
                ending.clone(),
            );
        }
        Ok(HttpPorts {
            member,
            web,
            health: self.health,
        })
    }
}

/// The ports for metrics and health checks.
#[must_use = "nothing answers on these ports before `serve` is awaited"]
pub struct HttpPorts {
    member: Arc<Member>,
    web: mpsc::Receiver<Connection>,
    health: Option<TcpListener>,
}

impl HttpPorts {
    /// Serves for as long as the process lives.
    pub async fn serve(self) {
        if let Some(health) = self.health {
            tokio::spawn(health::serve(Arc::clone(&self.member), health));
        }
        http::serve(self.member, self.web).await;
    }
}

/// The services for the other members.
fn internal(member: &Arc<Member>, network_runtime: Handle) -> Routes {
    let relays = RelayServiceServer::new(Relays {
        member: Arc::clone(member),
        network_runtime,
    });
    let peers = PeerServiceServer::new(PeerListener::new(Arc::clone(member)));
    Routes::default()
        .with(relays.max_decoding_message_size(channels::MESSAGE_BYTES))
        .with(peers.max_decoding_message_size(channels::MESSAGE_BYTES))
}

fn server(stream_window: u32, connection_window: u32) -> Server {
    Server::builder()
        .initial_stream_window_size(stream_window)
        .initial_connection_window_size(connection_window)
        .max_concurrent_streams(4_096)
        .http2_keepalive_interval(Some(Duration::from_secs(10)))
        .http2_keepalive_timeout(Some(Duration::from_secs(10)))
        .http2_max_header_list_size(16 << 10)
}

fn run(server: Server, routes: Routes, connections: mpsc::Receiver<Connection>, ending: Ending) {
    tokio::spawn(async move {
        let incoming = ReceiverStream::new(connections).map(Ok::<_, Infallible>);
        if let Err(error) = server.serve_with_incoming(routes, incoming).await {
            error!(%error, "a listener ended");
        }
        ending.end(Exit::Failed);
    });
}
