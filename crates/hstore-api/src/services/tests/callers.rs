//! Tests of what a connection may call on the client port, over real TLS.

use std::sync::atomic::Ordering;

use hstore_core::error::ErrorCode;
use hstore_core::id::NodeId;
use hstore_proto::authpb::permission::Type;
use hstore_proto::etcdserverpb::cluster_client::ClusterClient;
use hstore_proto::etcdserverpb::kv_client::KvClient;
use hstore_proto::etcdserverpb::lease_client::LeaseClient;
use hstore_proto::etcdserverpb::watch_client::WatchClient;
use hstore_proto::etcdserverpb::{
    AuthDisableRequest, AuthUserChangePasswordRequest, LeaseKeepAliveRequest, MemberAddRequest,
    MemberListRequest, WatchResponse,
};
use hstore_proto::status;
use hstore_tls::TlsMode;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

use super::auth::call;
use crate::methods::{AccessLevel, METHODS, Method};
use crate::testing::*;

/// Calls `path` with an empty message, and returns the error code.
pub(super) async fn outcome(channel: &Channel, path: &'static str) -> Option<ErrorCode> {
    let error = call(channel, path, "", ()).await;
    error.map(|error| status::read(&error).code)
}

async fn open_watch(channel: Channel, token: &str) -> Streaming<WatchResponse> {
    let request = with_token(token, tokio_stream::iter([watch_request("k")]));
    let mut events = ok(WatchClient::new(channel).watch(request).await);
    let created = next_message(&mut events).await;
    assert!(created.created && !created.canceled, "{created:?}");
    events
}

#[tokio::test]
async fn caller_without_credentials_is_rejected_even_while_auth_is_disabled() {
    let secure = secure_world(TlsMode::Required).await;
    let anonymous = secure.connect(secure.anonymous());
    for is_enabled in [false, true] {
        if is_enabled {
            secure.enable_auth().await;
        }
        for Method {
            path,
            access: level,
            ..
        } in METHODS
        {
            let is_rejected = outcome(&anonymous, path).await == Some(ErrorCode::UserEmpty);
            assert_eq!(is_rejected, *level != AccessLevel::Anyone, "{path}");
        }
        let mut kv = KvClient::new(anonymous.clone());
        let error = kv.put(put_request("k", "")).await.unwrap_err();
        assert_eq!(error.message(), "etcdserver: user name is empty");
        assert!(status::read(&error).detail.contains("client certificate"));
        let made_up = kv.put(with_token("made-up", put_request("k", ""))).await;
        assert!(made_up.is_err());
    }
}

#[tokio::test]
async fn plaintext_reaches_no_method_of_a_tls_port() {
    let secure = secure_world(TlsMode::Required).await;
    for address in [secure.world.address, secure.peer_address] {
        let plaintext = channel(address, None);
        for Method { path, .. } in METHODS {
            let error = call(&plaintext, path, "", ()).await.unwrap();
            assert_eq!(
                status::read(&error).origin,
                status::Origin::Transport,
                "{path}"
            );
        }
    }
}

#[tokio::test]
async fn certificate_names_the_user_unless_request_has_token() {
    let secure = secure_world(TlsMode::Required).await;
    let world = &secure.world;
    secure.enable_auth().await;
    world.add_user("", "writer", "w").await;
    world.add_role("", "writes").await;
    world.permit("", "writes", Type::Readwrite, ("k", "")).await;
    world.grant_role("", "writer", "writes").await;
    let token = world.authenticate("writer", "w").await.unwrap();
    let denied = ErrorCode::PermissionDenied;
    assert_eq!(error_code(world.put_as(&token, "other").await), denied);

    let writer = secure.connect(secure.listed_user("writer").await);
    let mut events = open_watch(writer.clone(), "").await;
    let change = AuthUserChangePasswordRequest::default().with(|r| r.name = "writer".into());
    ok(world.auth().user_change_password(change).await);
    let revoked = world.put_as(&token, "k").await;
    assert_eq!(error_code(revoked), ErrorCode::InvalidAuthToken);

    // The certificate outlives the password, on the fast path and off it.
    let mut kv = KvClient::new(writer);
    ok(kv.put(put_request("k", "v")).await);
    assert_eq!(next_message(&mut events).await.events.len(), 1);
    assert_eq!(error_code(kv.put(put_request("other", "")).await), denied);
    assert_eq!(error_code(kv.range(all_keys()).await), denied);
    let mut stranger = KvClient::new(secure.connect(secure.user("stranger")));
    assert_eq!(error_code(stranger.range(get_request("k")).await), denied);
}

#[tokio::test]
async fn streams_that_depend_on_a_token_end_when_auth_is_disabled() {
    let secure = secure_world(TlsMode::Required).await;
    let world = &secure.world;
    world.add_user("", "root", ROOT_PASSWORD).await;
    secure.enable_auth().await;
    let token = world.authenticate("root", ROOT_PASSWORD).await.unwrap();
    let anonymous = secure.connect(secure.anonymous());
    let mut by_token = open_watch(anonymous.clone(), &token).await;
    let mut by_certificate = open_watch(world.channel.clone(), "").await;
    let (_renew, renewals) = mpsc::channel::<LeaseKeepAliveRequest>(1);
    let request = with_token(&token, ReceiverStream::new(renewals));
    let mut renewed = ok(LeaseClient::new(anonymous).lease_keep_alive(request).await);

    ok(world.auth().auth_disable(AuthDisableRequest {}).await);
    world.put("k", "secret").await;
    assert_eq!(next_message(&mut by_certificate).await.events.len(), 1);
    let next = within(by_token.message()).await;
    assert_eq!(error_code(next), ErrorCode::UserEmpty);
    let next = within(renewed.message()).await;
    assert_eq!(error_code(next), ErrorCode::UserEmpty);
}

#[tokio::test]
async fn connection_is_closed_when_its_caller_is_revoked() {
    let mut secure = secure_world(TlsMode::Peers).await;
    let security = secure.options.security.clone();
    let mut plaintext = open_watch(channel(secure.world.address, None), "").await;
    let mut old_ca = open_watch(secure.connect(secure.user("root")), "").await;
    secure.trust.raise_mode(TlsMode::Required).unwrap();
    secure.trust.begin_rotation().unwrap();
    set_trust(&security, &secure.trust, NodeId(1));
    within(plaintext.message()).await.unwrap_err();
    secure.world.put("k", "").await;
    next_message(&mut old_ca).await;

    secure.trust.finish_rotation();
    set_trust(&security, &secure.trust, NodeId(1));
    within(old_ca.message()).await.unwrap_err();
}

#[tokio::test]
async fn forming_cluster_serves_only_diagnostics() {
    let secure = secure_world(TlsMode::Required).await;
    secure.options.forming.store(true, Ordering::Relaxed);
    for Method {
        path,
        access: level,
        ..
    } in METHODS
    {
        let error = call(&secure.world.channel, path, "", ()).await;
        let detail = error.map(|error| status::read(&error).detail);
        let is_waiting = detail.is_some_and(|detail| detail.contains("expected members"));
        let is_served =
            *level == AccessLevel::Anyone || !Method::find(path).unwrap().needs_current_state();
        assert_eq!(is_waiting, !is_served, "{path}");
    }
    let early = secure.world.put_as("", "k").await;
    assert_eq!(error_code(early), ErrorCode::NoQuorum);
    secure.options.forming.store(false, Ordering::Relaxed);
    secure.world.put("k", "").await;
}

#[tokio::test]
async fn silent_connection_does_not_delay_other_handshakes() {
    let secure = secure_world(TlsMode::Required).await;
    let _silent = TcpStream::connect(secure.world.address).await.unwrap();
    let started_at = tokio::time::Instant::now();
    secure.world.put("k", "").await;
    assert!(started_at.elapsed().as_secs() < 9);
}

#[tokio::test]
async fn member_urls_follow_the_scheme_of_each_port() {
    let secure = secure_world(TlsMode::Peers).await;
    let mut cluster = ClusterClient::new(secure.world.channel.clone());
    let members = ok(cluster.member_list(MemberListRequest::default()).await).members;
    assert_eq!(members[0].peer_ur_ls, ["https://127.0.0.1:12380"]);
    assert_eq!(
        members[0].client_ur_ls,
        [format!("http://{}", secure.world.address)]
    );
    let add = |url: &str| MemberAddRequest {
        peer_ur_ls: vec![url.to_owned()],
        is_learner: true,
    };
    let refused = cluster.member_add(add("http://127.0.0.1:1")).await;
    assert_eq!(error_code(refused), ErrorCode::InvalidArgument);
    let added = ok(cluster.member_add(add("https://127.0.0.1:1")).await);
    assert_eq!(added.member.unwrap().peer_ur_ls, ["https://127.0.0.1:1"]);
}
