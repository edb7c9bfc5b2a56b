//! Bounds on the resources that one certificate's holder can take of a coordinator.

use std::time::Duration;

use futures::future::join_all;
use proto::v1::{GetMemberRequest, cluster_service_client::ClusterServiceClient};
use tokio::{io::AsyncReadExt, net::TcpStream, time::timeout};
use tokio_rustls::client::TlsStream;

use crate::support::{Authority, Node, secured};

/// A timeout that is long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until the other end closes.
async fn closed(mut stream: TlsStream<TcpStream>) -> bool {
    let mut heard = [0; 1_024];
    let read = async { while stream.read(&mut heard).await.is_ok_and(|count| count > 0) {} };
    timeout(TIMEOUT, read).await.is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn who_says_nothing_is_closed_and_who_is_idle_stays() {
    let authority = Authority::new();
    let node = Node::new(&authority, "c1");
    let mut idle = ClusterServiceClient::new(authority.client(&node).await);
    idle.get_member(GetMemberRequest {}).await.unwrap();
    let addresses = [
        node.addresses.grpc,
        node.addresses.peer,
        node.addresses.http,
    ];
    let mut all = Vec::new();
    for address in addresses {
        all.push(closed(secured(&authority, address.port()).await));
    }
    assert_eq!(join_all(all).await, [true; 3]);
    // This connection has been idle for as long, and answered pings.
    idle.get_member(GetMemberRequest {}).await.unwrap();
    node.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn one_certificate_leaves_connections_for_others() {
    let authority = Authority::new();
    let mut config = Node::new(&authority, "c1").stop();
    config.max_connections = 8;
    let node = Node::start(config);
    let port = node.addresses.grpc.port();
    let mut held = Vec::new();
    for _ in 0..12 {
        held.push(secured(&authority, port).await);
    }
    let bob = authority.issue("millgrid", "client", "bob");
    let mut bob = ClusterServiceClient::new(authority.connect(port, Some(&bob)).await.unwrap());
    bob.get_member(GetMemberRequest {}).await.unwrap();
    drop(held);
    node.stop();
}
