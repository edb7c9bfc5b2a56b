//! Every method has an entry in the table, and refuses whoever isn't in it.

use std::collections::BTreeSet;

use coordinator::auth::permissions::{METHODS, roles};
use coordinator_core::roles_of;
use prost::Message as _;
use proto::v1::Role;
use tonic::{
    Code, Request, Status, client::Grpc, codegen::http::uri::PathAndQuery, transport::Channel,
};
use tonic_prost::ProstCodec;

use crate::support::{Authority, Issued, Node, reason};

/// Every method that is served, from the descriptors.
fn methods() -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for descriptors in [
        proto::DESCRIPTORS,
        tonic_health::pb::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
    ] {
        for file in prost_types::FileDescriptorSet::decode(descriptors)
            .unwrap()
            .file
        {
            for service in &file.service {
                for method in &service.method {
                    paths.insert(format!(
                        "/{}.{}/{}",
                        file.package(),
                        service.name(),
                        method.name()
                    ));
                }
            }
        }
    }
    paths
}

#[test]
fn every_method_has_roles_and_every_entry_a_method() {
    let served = methods();
    assert!(
        served.len() > 30,
        "the descriptors were not read: {served:?}"
    );
    for path in &served {
        assert!(!roles(path).is_empty(), "nobody may call {path}");
    }
    for (path, _) in METHODS {
        assert!(served.contains(*path), "{path} isn't served");
        let call = path.rsplit('/').next().unwrap();
        assert!(roles_of(call).is_empty(), "{path} has two entries");
    }
    assert!(roles("/millgrid.v1.JobService/DropEverything").is_empty());
}

/// Calls a method with an empty message, and returns the initial status.
async fn call(channel: &Channel, path: &str) -> Result<(), Status> {
    let mut grpc = Grpc::new(channel.clone());
    grpc.ready()
        .await
        .map_err(|error| Status::unavailable(error.to_string()))?;
    let codec = ProstCodec::<(), ()>::default();
    let path: PathAndQuery = path.parse().unwrap();
    grpc.server_streaming(Request::new(()), path, codec)
        .await
        .map(|_| ())
}

#[tokio::test]
async fn each_wrong_role_is_refused_by_each_method_and_each_right_one_is_not() {
    let authority = Authority::new();
    let node = Node::new(&authority, "c1");
    for (role, unit) in [
        (Role::Client, "client"),
        (Role::Worker, "worker"),
        (Role::Coordinator, "coordinator"),
    ] {
        let issued = authority.issue("millgrid", unit, "somebody");
        let public = authority
            .connect(node.addresses.grpc.port(), Some(&issued))
            .await
            .unwrap();
        let peers = authority
            .connect(node.addresses.peer.port(), Some(&issued))
            .await
            .unwrap();
        for path in &methods() {
            let allowed = roles(path);
            let internal = path.starts_with("/millgrid.internal.");
            let (own, other) = if internal {
                (&peers, &public)
            } else {
                (&public, &peers)
            };
            let answer = call(own, path).await;
            if allowed.contains(&role) {
                let code = answer.err().map_or(Code::Ok, |status| status.code());
                let refused = [
                    Code::PermissionDenied,
                    Code::Unauthenticated,
                    Code::Unimplemented,
                ]
                .contains(&code);
                assert!(!refused, "{path} is refused to {unit}: {code:?}");
                assert_eq!(
                    call(other, path).await.unwrap_err().code(),
                    Code::Unimplemented,
                    "{path} on the other port"
                );
            } else {
                let status = answer.expect_err(path);
                assert_eq!(status.code(), Code::PermissionDenied, "{path} by {unit}");
                assert_eq!(reason(&status), "PERMISSION_DENIED");
                assert_eq!(
                    call(other, path).await.unwrap_err().code(),
                    Code::PermissionDenied,
                    "{path} by {unit}"
                );
            }
        }
        let status = call(&public, "/millgrid.v1.JobService/DropEverything")
            .await
            .unwrap_err();
        assert_eq!(status.code(), Code::PermissionDenied);
    }
    node.stop();
}

#[tokio::test]
async fn whoever_has_no_certificate_of_the_grid_reaches_no_method() {
    let authority = Authority::new();
    let node = Node::new(&authority, "c1");
    let stranger = Authority::new().issue("millgrid", "client", "alice");
    let public = node.addresses.grpc.port();
    let peers = node.addresses.peer.port();
    // Without a certificate, only `IssueCertificate` gets past authentication.
    let nobody = authority.connect(public, None).await.unwrap();
    for path in &methods() {
        let status = call(&nobody, path).await.expect_err(path);
        let refused = status.code() == Code::Unauthenticated;
        assert_eq!(
            refused,
            path != "/millgrid.v1.IdentityService/IssueCertificate",
            "{path}: {status}"
        );
    }
    for port in [public, peers] {
        for issued in [None, Some(&stranger)]
            .into_iter()
            .filter(|issued| port == peers || issued.is_some())
        {
            // The handshake is refused; when that is noticed hangs on TLS 1.3's order of messages.
            if let Ok(channel) = authority.connect(port, issued).await {
                for path in &methods() {
                    // The error varies, but always comes from the transport, never from a handler or the table.
                    let status = call(&channel, path).await.expect_err(path);
                    let answered = [
                        Code::PermissionDenied,
                        Code::Unimplemented,
                        Code::InvalidArgument,
                    ];
                    assert!(reason(&status).is_empty(), "{path}: {status}");
                    assert!(!answered.contains(&status.code()), "{path}: {status}");
                }
            }
        }
        for issued in [
            authority.issue("acme", "client", "alice"),
            authority.issue("millgrid", "admin", "alice"),
            authority.issue("millgrid", "client", ""),
        ] {
            refuses_the_unidentified(&authority, port, &issued).await;
        }
    }
    node.stop();
}

/// Checks that every method refuses a certificate that is validly signed but has no valid identity.
async fn refuses_the_unidentified(authority: &Authority, port: u16, issued: &Issued) {
    let channel = authority.connect(port, Some(issued)).await.unwrap();
    for path in &methods() {
        let status = call(&channel, path).await.expect_err(path);
        assert_eq!(status.code(), Code::Unauthenticated, "{path}");
    }
}

#[tokio::test]
async fn a_renewer_makes_its_own_coordinator_alone_and_an_issuer_makes_none() {
    let root = Authority::new();
    let node = Node::new(&root, "c1");
    let renewer = root.below("renewer", "c2");
    let issuer = root.below("issuer", "c2");
    let forged = issuer.below("renewer", "c2");
    // The first authority of each chain signs.
    for (case, chain, unit, name, expected) in [
        ("its own", &[&renewer][..], "coordinator", "c2", true),
        (
            "another coordinator",
            &[&renewer],
            "coordinator",
            "c3",
            false,
        ),
        ("an admin", &[&renewer], "client", "c2", false),
        ("by an issuer", &[&issuer], "coordinator", "c2", false),
        (
            "beside a true renewer",
            &[&issuer, &renewer],
            "coordinator",
            "c2",
            false,
        ),
        (
            "by a renewer below an issuer",
            &[&forged, &issuer],
            "coordinator",
            "c2",
            false,
        ),
    ] {
        let mut issued = chain[0].issue("millgrid", unit, name);
        issued
            .certificate
            .extend(chain.iter().map(|authority| &*authority.pem));
        let accepted = match root
            .connect(node.addresses.peer.port(), Some(&issued))
            .await
        {
            Ok(peers) => {
                let code = call(&peers, "/millgrid.v1.ClusterService/GetMember")
                    .await
                    .unwrap_err()
                    .code();
                // This port doesn't serve the method, which only a known caller is told.
                code == Code::Unimplemented
            }
            Err(_) => false,
        };
        assert_eq!(accepted, expected, "{case}");
    }
    node.stop();
}
