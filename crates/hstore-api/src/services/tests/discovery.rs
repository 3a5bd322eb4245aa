//! Tests of the Discovery service, on a running node and on one that waits for its cluster.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use hstore_core::error::ErrorCode;
use hstore_core::id::NodeId;
use hstore_proto::hstore::v1::discovery_client::DiscoveryClient;
use hstore_proto::hstore::v1::{EnrollRequest, ProbeRequest, ProbeResponse};
use hstore_proto::status::{self, Failure};
use hstore_tls::{Port, Protocol, Security, TlsMode, Trust};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use super::callers::outcome;
use crate::WaitingApi;
use crate::testing::*;

async fn probe(channel: &Channel) -> ProbeResponse {
    let mut client = DiscoveryClient::new(channel.clone());
    ok(client.probe(ProbeRequest {}).await)
}

async fn enroll(channel: &Channel, login: &str, token_secret: Bytes) -> Result<Trust, Failure> {
    let request = with_token(login, EnrollRequest { token_secret });
    match DiscoveryClient::new(channel.clone()).enroll(request).await {
        Ok(response) => Ok(Trust::decode(&response.into_inner().trust).unwrap()),
        Err(error) => Err(status::read(&error)),
    }
}

#[track_caller]
fn assert_denied(result: Result<Trust, Failure>, reason: &str) {
    let failure = result.unwrap_err();
    assert_eq!(failure.code, ErrorCode::AuthFailed, "{failure:?}");
    assert!(failure.detail.contains(reason), "{failure:?}");
}

#[tokio::test]
async fn probe_needs_neither_credentials_nor_quorum() {
    let secure = secure_world(TlsMode::Required).await;
    secure.enable_auth().await;
    secure.options.forming.store(true, Ordering::Relaxed);
    let seeds = &secure.options.foreign_seeds;
    seeds.lock().unwrap().push("other".to_owned());
    secure.world.stop().await;
    for address in [secure.world.address, secure.peer_address] {
        let found = probe(&channel(address, Some(secure.anonymous()))).await;
        let identity = (found.cluster_id, found.node_id, found.incarnation);
        assert_eq!(identity, (CLUSTER.0, 1, 7));
        assert!(found.forming && found.foreign_seeds == ["other"]);
    }
}

#[tokio::test]
async fn enrollment_checks_the_token_against_the_replicated_document() {
    let mut secure = secure_world(TlsMode::Required).await;
    let (token, info) = secure.trust.create_token(HOUR, Vec::new()).unwrap();
    let short = Duration::from_secs(1);
    let (expiring, _info) = secure.trust.create_token(short, Vec::new()).unwrap();
    let joiner = channel(
        secure.peer_address,
        Some(token.dialer(&Protocol::default()).unwrap()),
    );
    let early = enroll(&joiner, "", token.secret()).await.unwrap_err();
    assert!(early.code.is_retryable(), "{early:?}");

    secure.replicate_trust().await;
    let enrolled = enroll(&joiner, "", token.secret()).await;
    assert_eq!(enrolled.unwrap(), secure.trust);
    assert_denied(enroll(&joiner, "", Bytes::new()).await, "needs a token");
    assert_denied(enroll(&joiner, "", text("guess")).await, "unknown");
    let expiry = async {
        while enroll(&joiner, "", expiring.secret()).await.is_ok() {
            sleep(Duration::from_millis(100)).await;
        }
    };
    within(expiry).await;
    assert_denied(enroll(&joiner, "", expiring.secret()).await, "expired");

    secure.trust.revoke_token(&info.id).unwrap();
    secure.replicate_trust().await;
    assert_denied(enroll(&joiner, "", token.secret()).await, "revoked");
}

#[tokio::test]
async fn enrollment_without_a_token_needs_the_secret_or_root() {
    // In this mode, anonymous clients have full access until authentication is enabled.
    let mut secure = secure_world(TlsMode::Prefer).await;
    let (token, _info) = secure.trust.create_token(HOUR, Vec::new()).unwrap();
    secure.replicate_trust().await;
    let world = &secure.world;
    let peer = secure.peer_address;
    for address in [world.address, peer] {
        let plaintext = enroll(&channel(address, None), "", token.secret()).await;
        assert_eq!(plaintext.unwrap_err().code, ErrorCode::TlsFailed);
    }
    world.add_user("", "root", ROOT_PASSWORD).await;
    world.add_user("", "plain", "p").await;
    let secret = secure.options.security.secret().unwrap().dialer();
    let member = secure.member(NodeId(2)).dialer(Port::Peer);
    let anonymous = secure.connect(secure.anonymous());
    let callers = [
        (channel(peer, Some(secret)), true),
        (world.channel.clone(), true),
        (anonymous.clone(), false),
        (secure.connect(secure.user("plain")), false),
        (channel(peer, Some(secure.user("root"))), false),
        (channel(peer, member.clone()), false),
        (channel(world.address, member), false),
    ];
    for is_enabled in [false, true] {
        if is_enabled {
            secure.enable_auth().await;
        }
        for (index, (caller, is_allowed)) in callers.iter().enumerate() {
            let result = enroll(caller, "", Bytes::new()).await;
            assert_eq!(result.is_ok(), *is_allowed, "{index}, {is_enabled}");
            if !is_allowed {
                assert_denied(enroll(caller, "made-up", Bytes::new()).await, "token");
            }
        }
    }
    for (name, password, is_allowed) in [("root", ROOT_PASSWORD, true), ("plain", "p", false)] {
        let login = world.authenticate(name, password).await.unwrap();
        let result = enroll(&anonymous, &login, Bytes::new()).await;
        assert_eq!(result.is_ok(), is_allowed, "{name}");
    }
}

#[tokio::test]
async fn waiting_node_answers_only_probes() {
    let secure = secure_world(TlsMode::Required).await;
    let secret = secure.options.security.secret().cloned();
    let dialer = secret.as_ref().map(hstore_tls::SharedSecret::dialer);
    let security = Security::new(hstore_tls::Protocol::default(), secret);
    for port in [Port::Client, Port::Peer] {
        let (listener, address) = bind().await;
        let (identity, published) = watch::channel(ProbeResponse::default());
        let shutdown = CancellationToken::new();
        let serving = WaitingApi::new(security.clone(), published).serve(
            listener,
            port,
            false,
            shutdown.clone(),
        );
        let serving = tokio::spawn(serving);
        let seed = channel(address, dialer.clone());
        identity.send_modify(|identity| identity.observed = vec![5]);
        assert_eq!(probe(&seed).await.observed, [5]);
        let code = outcome(&seed, "/hstore.v1.Discovery/Enroll").await;
        assert_eq!(code, Some(ErrorCode::NoQuorum));
        let plaintext =
            hstore_client::AdminClient::connect(address, &address.to_string(), None, None).await;
        assert_eq!(plaintext.unwrap_err().code, ErrorCode::TlsFailed);
        shutdown.cancel();
        within(serving).await.unwrap();
    }
}
