//! Invalid input on a port harms only its own connection.

use std::time::Duration;

use proto::v1::{
    GetMemberRequest, ReadAuditRequest, UploadBlobRequest,
    cluster_service_client::ClusterServiceClient, job_service_client::JobServiceClient,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use tonic::Code;

use crate::support::{Authority, Node, eventually, reason, record, secured};

/// Reads until the other end closes.
async fn closed(stream: &mut (impl AsyncReadExt + Unpin)) {
    let mut rest = Vec::new();
    // A reset is as good as an end.
    let _ = timeout(Duration::from_secs(20), stream.read_to_end(&mut rest))
        .await
        .expect("the connection is closed");
}

fn garbage() -> Vec<u8> {
    (0..4_096u32)
        .map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8)
        .collect()
}

#[tokio::test]
async fn garbage_on_a_port_closes_that_connection_and_nothing_else() {
    let authority = Authority::new();
    let node = Node::new(&authority, "c1");
    let mut client = ClusterServiceClient::new(authority.client(&node).await);
    for port in [
        node.addresses.grpc.port(),
        node.addresses.peer.port(),
        node.addresses.http.port(),
    ] {
        let mut raw = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        raw.write_all(&garbage()).await.unwrap();
        closed(&mut raw).await;

        let mut inside = secured(&authority, port).await;
        inside.write_all(&garbage()).await.unwrap();
        closed(&mut inside).await;

        client.get_member(GetMemberRequest {}).await.unwrap();
    }
    node.stop();
}

#[tokio::test]
async fn a_message_over_the_limit_is_refused_with_the_limit() {
    let authority = Authority::new();
    let node = Node::new(&authority, "c1");
    let mut client = JobServiceClient::new(authority.client(&node).await);
    let status = client
        .upload_blob(UploadBlobRequest {
            data: vec![0; 5 << 20].into(),
        })
        .await
        .unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
    assert_eq!(reason(&status), "MESSAGE_TOO_LARGE");
    assert!(status.message().contains("4 MiB"), "{status}");
    node.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_is_read_since_any_date() {
    let authority = Authority::new();
    let node = Node::new(&authority, "c1");
    let mut cluster = ClusterServiceClient::new(authority.client(&node).await);
    cluster
        .bootstrap(record(&authority, std::slice::from_ref(&node)).await)
        .await
        .unwrap();
    eventually("it leads", || async { node.leads().then_some(()) }).await;
    // The first value is the beginning of the year 10000, which RFC 3339 can't write.
    for seconds in [253_402_300_800, i64::MAX, i64::MIN] {
        let since = Some(proto::Timestamp {
            seconds,
            nanos: i32::MAX,
        });
        let mut audit = cluster
            .read_audit(ReadAuditRequest {
                since,
                owner: String::new(),
            })
            .await
            .unwrap()
            .into_inner();
        while let Some(page) = audit.message().await.unwrap() {
            assert!(seconds < 0 || page.lines.is_empty(), "{page:?}");
        }
    }
    node.stop();
}
