//! A coordinator behind a load balancer that names callers by the PROXY protocol.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use coordinator_auth::proxy::Subnet;
use proto::v1::{
    IssueCertificateRequest, ReadAuditRequest, cluster_service_client::ClusterServiceClient,
    identity_service_client::IdentityServiceClient, job_service_client::JobServiceClient,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional},
    net::{TcpListener, TcpStream},
    time::timeout,
};

use crate::support::{Authority, Node, eventually, record, submit};

/// A connection that begins with a header naming 192.0.2.`host`, with an extension behind the addresses.
async fn announced(target: SocketAddr, host: u8) -> TcpStream {
    let header = [
        &b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x10"[..],
        &[192, 0, 2, host, 10, 0, 0, 1, 1, 2, 3, 4, 4, 0, 1, 0],
    ];
    let mut stream = TcpStream::connect(target).await.unwrap();
    stream.write_all(&header.concat()).await.unwrap();
    stream
}

/// The port of a load balancer all of whose callers are 192.0.2.`host`.
async fn balancer(target: SocketAddr, host: u8) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut caller, _)) = listener.accept().await {
            tokio::spawn(async move {
                copy_bidirectional(&mut caller, &mut announced(target, host).await).await
            });
        }
    });
    port
}

/// A grid of one with two places for strangers, of which one address gets one.
async fn behind(authority: &Authority, subnet: &str) -> Node {
    let mut config = Node::new(authority, "c1").stop();
    (config.proxy_subnets, config.max_connections) = (vec![Subnet::read(subnet).unwrap()], 32);
    let node = Node::start(config);
    let request = record(authority, std::slice::from_ref(&node)).await;
    ClusterServiceClient::new(authority.client(&node).await)
        .bootstrap(request)
        .await
        .unwrap();
    eventually("it leads", || async { node.leads().then_some(()) }).await;
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_and_bounds_get_the_address_that_the_balancer_names() {
    let authority = Authority::new();
    let node = behind(&authority, "127.0.0.0/8").await;
    let grpc = node.addresses.grpc;
    let mut stalled = TcpStream::connect(grpc).await.unwrap();
    stalled.write_all(b"\r\n\r").await.unwrap();

    let seventh = balancer(grpc, 7).await;
    let eighth = balancer(grpc, 8).await;
    let alice = authority.issue("millgrid", "client", "alice");
    let mut missing = BTreeSet::from(["192.0.2.7", "127.0.0.1"]);
    for port in [seventh, grpc.port()] {
        let mut jobs = JobServiceClient::new(authority.connect(port, Some(&alice)).await.unwrap());
        jobs.submit_job(submit(&port.to_string())).await.unwrap();
    }

    for round in 0.. {
        assert!(round < 300, "the audit never has {missing:?}");
        let mut cluster = ClusterServiceClient::new(authority.client(&node).await);
        let mut audit = cluster
            .read_audit(ReadAuditRequest::default())
            .await
            .unwrap()
            .into_inner();
        let lines = audit.message().await.unwrap().unwrap().lines.concat();
        missing.retain(|address| !lines.contains(address));
        if missing.is_empty() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    let knock = async |port| {
        let mut door = IdentityServiceClient::new(authority.connect(port, None).await.ok()?);
        door.issue_certificate(IssueCertificateRequest::default())
            .await
            .ok()
            .map(|_| door)
    };
    let strangers = [
        knock(seventh).await,
        knock(seventh).await,
        knock(eighth).await,
    ];
    assert_eq!(
        strangers.map(|stranger| stranger.is_some()),
        [true, false, true]
    );

    let mut health = announced(node.addresses.health.unwrap(), 7).await;
    let mut answer = String::new();
    health
        .write_all(b"GET /livez HTTP/1.0\r\n\r\n")
        .await
        .unwrap();
    health.read_to_string(&mut answer).await.unwrap();
    assert!(answer.contains("200 OK"), "{answer}");

    assert!(
        timeout(Duration::from_secs(60), stalled.read_u8())
            .await
            .unwrap()
            .is_err(),
        "half a header is closed"
    );
    node.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_header_from_elsewhere_ends_the_connection() {
    let authority = Authority::new();
    let node = behind(&authority, "10.0.0.0/8").await;
    assert!(
        authority
            .connect(balancer(node.addresses.grpc, 7).await, None)
            .await
            .is_err()
    );
    node.stop();
}
