//! Tests of the peer port over real TLS: the peer protocol, and the methods of a join.

use std::sync::atomic::Ordering;

use hstore_client::Dial;
use hstore_core::error::ErrorCode;
use hstore_core::id::{Incarnation, LogIndex, NodeId};
use hstore_node::{Class, Duplex, Hello, PeerAddress, Transport as _, TransportError};
use hstore_proto::hstore::v1::AllocateNodeRequest;
use hstore_proto::hstore::v1::cluster_client::ClusterClient;
use hstore_runtime::peer::PeerTransport;
use hstore_tls::{Port, Security, TlsMode, Trust};

use super::callers::outcome;
use crate::methods::METHODS;
use crate::testing::*;

const TWO: NodeId = NodeId(2);

/// Opens a peer connection to node 1 that claims to come from node 2.
async fn connect(secure: &SecureWorld, transport: PeerTransport) -> Result<Duplex, TransportError> {
    let to = PeerAddress {
        node: NodeId(1),
        address: secure.peer_address.to_string(),
    };
    let hello = Hello {
        cluster: CLUSTER,
        from: TWO,
        incarnation: Incarnation(9),
        to: NodeId(1),
        class: Class::Control,
        // The node accepts a member that it has not learned of yet.
        membership: Some(LogIndex(1000)),
    };
    within(transport.connect(to, hello)).await
}

fn secured(security: Security) -> PeerTransport {
    PeerTransport::default().with_security(security)
}

fn through(dial: impl Dial) -> PeerTransport {
    PeerTransport::through(std::sync::Arc::new(dial))
}

#[tokio::test]
async fn peer_protocol_needs_the_certificate_of_the_member_in_the_hello() {
    let secure = secure_world(TlsMode::Required).await;
    connect(&secure, secured(secure.member(TWO))).await.unwrap();
    let secret = secure.options.security.secret().unwrap().dialer();
    for (transport, expected) in [
        (secured(secure.member(NodeId(3))), "not issued to node 2"),
        (PeerTransport::default(), "requires TLS"),
        (through(secure.anonymous()), "node certificate"),
        (through(secure.user("root")), "node certificate"),
        (through(secret), "node certificate"),
    ] {
        let error = connect(&secure, transport).await.unwrap_err();
        let TransportError::Refused { code, reason } = error else {
            panic!("{expected}: {error}");
        };
        assert_eq!(code, ErrorCode::TlsFailed);
        assert!(reason.contains(expected), "{reason}");
    }
}

#[tokio::test]
async fn failed_handshake_is_explained_and_does_not_suggest_that_the_peer_is_down() {
    let secure = secure_world(TlsMode::Required).await;
    let stranger = Security::default();
    let other_ca = Trust::new(TlsMode::Required).unwrap();
    set_trust(&stranger, &other_ca, TWO);
    let wrong_ca = connect(&secure, secured(stranger)).await;
    set_trust(&secure.options.security, &secure.trust, NodeId(3));
    let wrong_member = connect(&secure, secured(secure.member(TWO))).await;
    for error in [wrong_ca.unwrap_err(), wrong_member.unwrap_err()] {
        let TransportError::Unreachable { reason } = error else {
            panic!("{error}");
        };
        assert!(reason.contains("certificate"), "{reason}");
    }
}

#[tokio::test]
async fn plaintext_peer_is_disconnected_once_tls_is_required() {
    let mut secure = secure_world(TlsMode::Prefer).await;
    let mut duplex = connect(&secure, PeerTransport::default()).await.unwrap();
    secure.trust.raise_mode(TlsMode::Peers).unwrap();
    set_trust(&secure.options.security, &secure.trust, NodeId(1));
    assert_eq!(within(duplex.rx.recv()).await, None);
}

#[tokio::test]
async fn peer_port_serves_a_join_to_nodes_and_only_discovery_to_others() {
    let secure = secure_world(TlsMode::Required).await;
    secure.enable_auth().await;
    secure.options.forming.store(true, Ordering::Relaxed);
    let node = channel(secure.peer_address, secure.member(TWO).dialer(Port::Peer));
    let request = AllocateNodeRequest {
        incarnation: 9,
        name: "two".to_owned(),
        peer_address: "127.0.0.1:1".to_owned(),
        ..AllocateNodeRequest::default()
    };
    let mut cluster = ClusterClient::new(node.clone());
    ok(cluster.allocate_node(request).await);
    assert_eq!(outcome(&node, "/hstore.v1.Cluster/Describe").await, None);

    let secret = secure.options.security.secret().unwrap().dialer();
    let others = [
        channel(secure.peer_address, Some(secure.anonymous())),
        channel(secure.peer_address, Some(secure.user("root"))),
        channel(secure.peer_address, Some(secret.clone())),
    ];
    let secret_on_client_port = secure.connect(secret);
    let paths = METHODS.iter().map(|it| it.path);
    for path in paths.filter(|path| !path.contains(".Discovery/")) {
        let join = ["/AddMember", "/AllocateNode", "/Describe"];
        let is_join = join.iter().any(|name| path.ends_with(name));
        let error = super::auth::call(&node, path, "", ()).await;
        let detail = error.map(|error| hstore_proto::status::read(&error).detail);
        let is_refused = detail.is_some_and(|detail| detail.contains("peer port"));
        assert_eq!(is_refused, !is_join, "{path}");
        let not_enrolled = Some(ErrorCode::AuthFailed);
        for other in &others {
            let code = outcome(other, path).await;
            assert!(code == not_enrolled || code.is_some() && !is_join, "{path}");
        }
        assert_eq!(outcome(&secret_on_client_port, path).await, not_enrolled);
    }
}
