//! Tests of login bursts, and of watches whose client must log in again.

use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use futures::future::join_all;
use hstore_core::error::ErrorCode;
use hstore_core::limits::Limits;
use hstore_proto::etcdserverpb::auth_server::Auth as _;
use hstore_proto::etcdserverpb::watch_client::WatchClient;
use hstore_proto::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthenticateRequest,
    LeaseGrantRequest,
};
use hstore_proto::status;
use tonic::Code;
use tonic::transport::Endpoint;

use crate::options::ApiConfig;
use crate::pipeline::call::direct;
use crate::services::auth::AuthService;
use crate::testing::*;

/// Logs in as root with all `passwords` at once, and returns the error of each attempt.
async fn burst(passwords: impl Iterator<Item = &str>, timeout: Duration) -> Vec<Option<ErrorCode>> {
    let (world, _root) = world_with_auth().await;
    let service = AuthService::new(
        world.node.clone(),
        Limits::default(),
        &ApiConfig::default(),
        None,
    );
    let logins = passwords.map(async |password| {
        let name = "root".to_owned();
        let password = password.to_owned();
        let mut request = direct(&world.node, AuthenticateRequest { name, password });
        request.extensions_mut().insert::<SocketAddr>(world.address);
        request.set_timeout(timeout);
        let result = service.authenticate(request).await;
        result.err().map(|error| status::read(&error).code)
    });
    within(join_all(logins)).await
}

#[tokio::test]
async fn burst_of_valid_logins_succeeds_and_admits_no_wrong_password() {
    let passwords = std::iter::repeat_n(ROOT_PASSWORD, 1000).chain(["wrong"]);
    let mut errors = burst(passwords, TEST_TIMEOUT).await;
    assert_eq!(errors.pop().unwrap(), Some(ErrorCode::AuthFailed));
    assert!(errors.iter().all(Option::is_none), "{errors:?}");
}

#[tokio::test]
async fn password_of_root_does_not_admit_an_unknown_user() {
    let (world, _root) = world_with_auth().await;
    let service = AuthService::new(
        world.node.clone(),
        Limits::default(),
        &ApiConfig::default(),
        None,
    );
    let name = "unknown".to_owned();
    let password = ROOT_PASSWORD.to_owned();
    let login = service.authenticate(direct(&world.node, AuthenticateRequest { name, password }));
    assert_eq!(error_code(within(login).await), ErrorCode::AuthFailed);
}

#[tokio::test]
async fn burst_of_wrong_passwords_is_cut_short() {
    let guesses: Vec<String> = (0..200).map(|n| format!("guess {n}")).collect();
    let mut errors = burst(guesses.iter().map(String::as_str), Duration::from_secs(1)).await;
    errors.retain(|code| *code != Some(ErrorCode::Overloaded));
    assert!(errors.len() < 9, "{} were verified", errors.len());
}

#[tokio::test]
async fn outdated_password_does_not_block_the_current_one() {
    let passwords = std::iter::repeat_n("outdated", 200).chain([ROOT_PASSWORD]);
    let mut errors = burst(passwords, TEST_TIMEOUT).await;
    assert_eq!(errors.pop().unwrap(), None);
    assert_eq!(errors, [Some(ErrorCode::AuthFailed); 200]);
}

#[tokio::test]
async fn stale_login_ends_a_watch_in_the_way_that_its_client_recovers_from() {
    let world = world().await;
    world.add_user("", "root", ROOT_PASSWORD).await;
    world.grant_role("", "root", "root").await;
    let endpoint = Endpoint::from_shared(format!("http://{}", world.address)).unwrap();
    let etcd = endpoint.user_agent("grpc-go/1.0").unwrap().connect_lazy();
    let mut token = String::new();
    for code in [ErrorCode::UserEmpty, ErrorCode::AuthRevisionOld] {
        let open = async |channel| {
            let request = with_token(&token, tokio_stream::iter([watch_request("k")]));
            let mut responses = ok(WatchClient::new(channel).watch(request).await);
            assert!(!next_message(&mut responses).await.canceled);
            responses
        };
        let mut theirs = open(etcd.clone()).await;
        let mut ours = open(world.channel.clone()).await;
        if token.is_empty() {
            ok(world.auth().auth_enable(AuthEnableRequest {}).await);
        } else {
            let change = AuthUserChangePasswordRequest::default()
                .with(|r| (r.name, r.password) = ("root".into(), ROOT_PASSWORD.into()));
            ok(world
                .auth()
                .user_change_password(with_token(&token, change))
                .await);
        }
        token = world.authenticate("root", ROOT_PASSWORD).await.unwrap();
        world.put_as(&token, "k").await.unwrap();
        let error = within(theirs.message()).await.unwrap_err();
        assert_eq!(
            (error.code(), status::read(&error).code),
            (Code::Unavailable, code)
        );
        assert_eq!(error.message(), "etcdserver: invalid auth token");
        let response = next_message(&mut ours).await;
        assert!(response.canceled && response.code == code.as_str());
    }
}

#[tokio::test]
async fn hashed_password_is_honored_or_refused_and_never_sets_an_empty_one() {
    let (world, root) = world_with_auth().await;
    let hash =
        hstore_etcd_snapshot::password::hash("new", hstore_etcd_snapshot::password::COST, [1; 16])
            .unwrap();
    let encoded = base64::engine::general_purpose::STANDARD.encode(hash.as_str());
    let change = async |name: &str, hash: &str| {
        let request = AuthUserChangePasswordRequest::default().with(|request| {
            request.name = name.into();
            request.hashed_password = hash.into();
        });
        world
            .auth()
            .user_change_password(with_token(&root, request))
            .await
    };
    assert_eq!(
        error_code(change("plain", "junk").await),
        ErrorCode::InvalidArgument
    );
    ok(change("writer", "").await);
    assert!(world.authenticate("writer", "").await.is_err());

    // A user without a password can be given one.
    let add = AuthUserAddRequest::default().with(|request| {
        request.name = "late".into();
        request.options.get_or_insert_default().no_password = true;
    });
    ok(world.auth().user_add(with_token(&root, add)).await);
    ok(change("late", &encoded).await);
    assert!(world.authenticate("late", "").await.is_err());
    world.authenticate("late", "new").await.unwrap();
}

#[tokio::test]
async fn same_request_id_gives_each_user_a_lease_of_their_own() {
    let (world, _root) = world_with_auth().await;
    let mut leases = Vec::new();
    for (user, password) in [("plain", "p"), ("writer", "w"), ("plain", "p")] {
        let token = world.authenticate(user, password).await.unwrap();
        let mut request = with_token(&token, LeaseGrantRequest { ttl: 60, id: 0 });
        let id = "7-1-0-1".parse().unwrap();
        request
            .metadata_mut()
            .insert(hstore_proto::metadata::REQUEST, id);
        leases.push(ok(world.leases().lease_grant(request).await).id);
    }
    assert!(
        leases[0] != leases[1] && leases[0] == leases[2],
        "{leases:?}"
    );
}
