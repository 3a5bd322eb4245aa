//! Tests of the Lease service's compatibility with etcd clients.

use hstore_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseLeasesRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use hstore_proto::metadata;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status};

use crate::testing::*;

impl World {
    async fn grant(&self, id: i64, ttl: i64) -> Result<LeaseGrantResponse, Status> {
        let request = LeaseGrantRequest { ttl, id };
        let granted = self.leases().lease_grant(request).await?;
        Ok(granted.into_inner())
    }

    async fn time_to_live(&self, id: i64) -> LeaseTimeToLiveResponse {
        let request = LeaseTimeToLiveRequest { id, keys: true };
        let response = self.leases().lease_time_to_live(request).await;
        response.unwrap().into_inner()
    }

    async fn put_with_lease(&self, key: &str, lease: i64) -> Result<(), Status> {
        let request = put_request(key, "").with(|r| r.lease = lease);
        self.kv().put(request).await.map(drop)
    }

    async fn key_count(&self) -> i64 {
        let request = all_keys().with(|r| r.count_only = true);
        ok(self.kv().range(request).await).count
    }
}

/// The lease ID is derived from the request ID, so a retry on another node returns it too.
#[tokio::test]
async fn retried_grant_returns_same_lease() {
    let world = world().await;
    let grant = |id: i64, request_id: &str| {
        let mut request = Request::new(LeaseGrantRequest { ttl: 60, id });
        let request_id = request_id.parse().unwrap();
        request.metadata_mut().insert(metadata::REQUEST, request_id);
        request
    };
    let mut ids = Vec::new();
    for request_id in ["abc-1-1-0", "abc-1-1-0", "abc-2-1-0", "abd-1-1-0"] {
        let granted = ok(world.leases().lease_grant(grant(0, request_id)).await);
        ids.push(granted.id);
    }
    assert_eq!(ids[0], ids[1]);
    assert!(ids[1] > 0 && ids[1] != ids[2] && ids[2] != ids[3] && ids[1] != ids[3]);
    world.put_with_lease("a", ids[1]).await.unwrap();
    // An explicit lease ID is used as is. Without a request ID, each grant gets a new lease ID.
    let explicit = world.leases().lease_grant(grant(7, "abc-3-1-0")).await;
    assert_eq!(explicit.unwrap().into_inner().id, 7);
    let [one, two] = [world.grant(0, 60).await, world.grant(0, 60).await];
    assert_ne!(one.unwrap().id, two.unwrap().id);
}

#[tokio::test]
async fn lease_is_granted_queried_listed_and_revoked_with_its_keys() {
    let world = world().await;
    let generated = world.grant(0, 60).await.unwrap();
    assert!(generated.id > 0);
    assert_eq!((generated.ttl, generated.error.as_str()), (60, ""));
    assert_eq!(generated.header.unwrap().revision, 1);
    let explicit = world.grant(77, 1).await.unwrap();
    assert_eq!(
        (explicit.id, explicit.ttl),
        (77, 2),
        "a short TTL is raised to the minimum"
    );

    world.put_with_lease("a", generated.id).await.unwrap();
    world.put_with_lease("b", generated.id).await.unwrap();
    let info = world.time_to_live(generated.id).await;
    assert_eq!(info.granted_ttl, 60);
    assert!((50..=60).contains(&info.ttl), "{}", info.ttl);
    assert_eq!(info.keys, [text("a"), text("b")]);

    let revoke = LeaseRevokeRequest { id: generated.id };
    let revoked = ok(world.leases().lease_revoke(revoke).await);
    assert_eq!(revoked.header.unwrap().revision, 4);
    assert_eq!(world.key_count().await, 0);
    let gone = world.time_to_live(generated.id).await;
    assert_eq!((gone.id, gone.ttl, gone.granted_ttl), (generated.id, -1, 0));

    let request = LeaseLeasesRequest {};
    let listed = ok(world.leases().lease_leases(request).await);
    let listed: Vec<_> = listed.leases.iter().map(|l| l.id).collect();
    assert!(listed.is_empty() || listed == [77]);
}

#[tokio::test]
async fn keep_alive_responds_in_order_with_zero_ttl_for_unknown_lease() {
    let world = world().await;
    world.grant(7, 60).await.unwrap();
    let (sender, receiver) = mpsc::channel(8);
    let mut leases = world.leases();
    let opened = leases.lease_keep_alive(ReceiverStream::new(receiver)).await;
    let mut responses = opened.unwrap().into_inner();
    for id in [7, 8, 7] {
        sender.send(LeaseKeepAliveRequest { id }).await.unwrap();
    }
    for expected in [(7, 60), (8, 0), (7, 60)] {
        let response = within(responses.message()).await;
        let response = response.unwrap().unwrap();
        assert_eq!((response.id, response.ttl), expected);
        assert!(response.header.unwrap().raft_term > 0);
    }
    drop(sender);
    let end = within(responses.message()).await;
    assert_eq!(end.unwrap(), None);
}

#[tokio::test]
async fn keep_alive_stream_ends_on_shutdown() {
    let world = world().await;
    let (_sender, receiver) = mpsc::channel::<LeaseKeepAliveRequest>(8);
    let mut leases = world.leases();
    let opened = leases.lease_keep_alive(ReceiverStream::new(receiver)).await;
    let mut responses = opened.unwrap().into_inner();
    world.stop().await;
    let end = within(responses.message()).await.unwrap_err();
    assert_error(&end, STOPPED);
}

#[tokio::test]
async fn errors_match_etcd() {
    let world = world().await;
    world.grant(7, 60).await.unwrap();
    let twice = world.grant(7, 60).await.unwrap_err();
    let expected = (
        Code::FailedPrecondition,
        "etcdserver: lease already exists",
        "lease_exists",
    );
    assert_error(&twice, expected);

    let long = world.grant(0, 9_000_000_001).await.unwrap_err();
    let expected = (
        Code::OutOfRange,
        "etcdserver: too large lease TTL",
        "lease_ttl_too_large",
    );
    assert_error(&long, expected);

    let not_found = LEASE_NOT_FOUND;
    let revoke = LeaseRevokeRequest { id: 8 };
    let unknown = world.leases().lease_revoke(revoke).await.unwrap_err();
    assert_error(&unknown, not_found);
    let detached = world.put_with_lease("k", 8).await.unwrap_err();
    assert_error(&detached, not_found);
    assert_eq!(world.key_count().await, 0);
}
