//! Three members of etcd, and the two calls of its API that are measured.

use std::process::Command;

use anyhow::Context;
use e2e::{CommandLine, eventually};
use http::uri::PathAndQuery;
use serde_json::Value;
use tonic::{Request, Status, client::Grpc};

use super::{Daemon, output};
use crate::{
    figures::TIMEOUT,
    load::{Loaded, connection::Connection},
};

/// The members' ports for clients; a member's port for peers is 100 higher.
const PORTS: [u16; 3] = [12_379, 12_380, 12_381];

/// A cluster on the same disk and with the same certificates as a grid, so with mTLS like it.
pub struct Etcd {
    _members: Vec<Daemon>,
    /// The position of the leader in `PORTS`.
    pub leader: usize,
}

/// A client of etcd's key-value service.
#[derive(Clone)]
pub struct Client(Grpc<Connection>);

/// The fields of `PutRequest`. Without a value, they are those of a linearizable `RangeRequest` for one key.
#[derive(prost::Message)]
struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes, tag = "2")]
    value: Vec<u8>,
}

/// `RangeResponse`, and `PutResponse` with no field of interest.
#[derive(prost::Message)]
struct EtcdResponse {
    #[prost(int64, tag = "4")]
    count: i64,
}

impl Etcd {
    pub fn start(grid: &Loaded) -> anyhow::Result<Self> {
        let folder = grid.grid.folder();
        let authority = grid.grid.state().join("ca");
        let peers = PORTS
            .map(|port| format!("{port}={}", url(port + 100)))
            .join(",");
        let mut members = Vec::new();
        for port in PORTS {
            let mut etcd = Command::new("etcd");
            etcd.args([
                format!("--name={port}"),
                format!("--initial-cluster={peers}"),
                "--logger=zap".to_owned(),
            ]);
            etcd.args(
                ["listen", "advertise"].map(|use_| format!("--{use_}-client-urls={}", url(port))),
            );
            etcd.args(
                ["listen", "initial-advertise"]
                    .map(|use_| format!("--{use_}-peer-urls={}", url(port + 100))),
            );
            for side in ["", "peer-"] {
                etcd.arg(format!("--{side}client-cert-auth"));
                for (option, file) in [
                    ("trusted-ca", "ca.pem"),
                    ("cert", "c1.pem"),
                    ("key", "c1.key"),
                ] {
                    etcd.arg(format!("--{side}{option}-file"))
                        .arg(authority.join(file));
                }
            }
            // Rarer garbage collection trades memory for speed, and a busy machine must not cause elections.
            etcd.env("GOGC", "400")
                .arg("--election-timeout=3000")
                .current_dir(folder);
            members.push(Daemon::start(
                &mut etcd,
                &folder.join(format!("etcd-{port}.log")),
            )?);
        }
        let mut status = Command::new("etcdctl");
        status.args([
            "endpoint",
            "status",
            "--write-out=json",
            "--endpoints",
            &PORTS.map(url).join(","),
        ]);
        status
            .args(["--cacert=ca.pem", "--cert=c1.pem", "--key=c1.key"])
            .current_dir(authority);
        let leader = eventually("etcd has a leader", TIMEOUT, || {
            let members: Vec<Value> = serde_json::from_str(&output(&mut status).ok()?).ok()?;
            members
                .iter()
                .position(|one| one["Status"]["header"]["member_id"] == one["Status"]["leader"])
        });
        Ok(Self {
            _members: members,
            leader,
        })
    }

    /// Connects a client to the member at each position.
    pub async fn connect(
        grid: &Loaded,
        positions: impl Iterator<Item = usize>,
    ) -> anyhow::Result<Vec<Client>> {
        let mut clients = Vec::new();
        for position in positions {
            let connected = grid
                .connection_to(&url(PORTS[position % PORTS.len()]))
                .await;
            let (connection, origin) = connected.context("can't connect to etcd")?;
            clients.push(Client(Grpc::with_origin(connection, origin)));
        }
        Ok(clients)
    }
}

impl Client {
    pub async fn put(self, key: String, value: Vec<u8>) -> Result<(), Status> {
        self.call("/etcdserverpb.KV/Put", KeyValue { key, value })
            .await
            .map(drop)
    }

    /// Reads a key that must exist.
    pub async fn get(self, key: String) -> Result<(), Status> {
        let answer = self
            .call(
                "/etcdserverpb.KV/Range",
                KeyValue {
                    key,
                    value: Vec::new(),
                },
            )
            .await?;
        (answer.count == 1)
            .then_some(())
            .ok_or_else(|| Status::not_found("etcd lacks a key"))
    }

    async fn call(
        mut self,
        method: &'static str,
        request: KeyValue,
    ) -> Result<EtcdResponse, Status> {
        self.0
            .ready()
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let path = PathAndQuery::from_static(method);
        let codec = tonic_prost::ProstCodec::default();
        Ok(self
            .0
            .unary(Request::new(request), path, codec)
            .await?
            .into_inner())
    }
}

fn url(port: u16) -> String {
    format!("https://127.0.0.1:{port}")
}
