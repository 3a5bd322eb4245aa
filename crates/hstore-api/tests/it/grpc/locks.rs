//! Tests of the Lock service.

use std::time::Duration;

use bytes::Bytes;
use hstore_proto::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, RangeRequest,
};
use hstore_proto::status;
use hstore_proto::v3lockpb::lock_client::LockClient;
use hstore_proto::v3lockpb::{LockRequest, UnlockRequest};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tonic::{Code, Request, Status};

use crate::testing::*;

/// The lock key and the revision in the response header.
type LockResult = Result<(Bytes, i64), Status>;

impl World {
    pub(super) async fn lease(&self, id: i64) {
        let request = LeaseGrantRequest { ttl: 600, id };
        let mut leases = self.leases();
        leases.lease_grant(request).await.unwrap();
    }

    pub(super) async fn revoke(&self, id: i64) {
        let mut leases = self.leases();
        let revoked = leases.lease_revoke(LeaseRevokeRequest { id }).await;
        revoked.unwrap();
    }

    fn lock(&self, name: &str, lease: i64, time_limit: Option<Duration>) -> JoinHandle<LockResult> {
        let mut request = Request::new(LockRequest {
            name: text(name),
            lease,
        });
        if let Some(time_limit) = time_limit {
            request.set_timeout(time_limit);
        }
        let mut locks = LockClient::new(self.channel.clone());
        tokio::spawn(async move {
            let response = locks.lock(request).await?.into_inner();
            Ok((response.key, response.header.unwrap().revision))
        })
    }

    /// Requests a lock that is expected to be granted or rejected without waiting.
    async fn lock_now(&self, name: &str, lease: i64) -> LockResult {
        within(self.lock(name, lease, None)).await.unwrap()
    }

    async fn unlock(&self, key: &str) -> Result<i64, Status> {
        let request = UnlockRequest { key: text(key) };
        let unlocked = LockClient::new(self.channel.clone())
            .unlock(request)
            .await?;
        Ok(unlocked.into_inner().header.unwrap().revision)
    }

    /// Returns the keys under `prefix`, oldest first.
    pub(super) async fn queue(&self, prefix: &str) -> Vec<String> {
        let mut end = prefix.as_bytes().to_vec();
        *end.last_mut().unwrap() += 1;
        let request = RangeRequest {
            key: text(prefix),
            range_end: end.into(),
            sort_target: 2,
            ..RangeRequest::default()
        };
        let response = ok(self.kv().range(request).await);
        let keys = response.kvs.iter();
        keys.map(|pair| String::from_utf8_lossy(&pair.key).into_owned())
            .collect()
    }

    pub(super) async fn await_queue(&self, prefix: &str, expected: &[&str]) {
        let deadline = Instant::now() + TEST_TIMEOUT;
        while self.queue(prefix).await != expected {
            let queue = self.queue(prefix).await;
            assert!(Instant::now() < deadline, "{queue:?} is not {expected:?}");
            sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Starts a node with the leases 1 and 2.
pub(super) async fn world_with_leases() -> World {
    let world = world().await;
    world.lease(1).await;
    world.lease(2).await;
    world
}

/// Starts a node on which lease 1 holds the lock "l", and returns the waiting request of lease 2.
async fn contended_lock() -> (World, JoinHandle<LockResult>) {
    let world = world_with_leases().await;
    world.lock_now("l", 1).await.unwrap();
    let waiting = world.lock("l", 2, None);
    world.await_queue("l/", &["l/1", "l/2"]).await;
    (world, waiting)
}

async fn join(waiting: JoinHandle<LockResult>) -> LockResult {
    within(waiting).await.unwrap()
}

const LOST: Expected = (Code::Unknown, "mutex: session is expired", "lock_lost");

#[tokio::test]
async fn free_lock_is_acquired_immediately_and_released() {
    let world = world().await;
    world.lease(0x7a).await;
    let (key, revision) = world.lock_now("l", 0x7a).await.unwrap();
    assert_eq!((&key[..], revision), (&b"l/7a"[..], 2));
    let again = world.lock_now("l", 0x7a).await.unwrap();
    assert_eq!(again, (key, 2), "locking with the same lease is idempotent");
    assert_eq!(world.unlock("l/7a").await.unwrap(), 3);
    assert_eq!(
        world.unlock("l/7a").await.unwrap(),
        3,
        "unlock is idempotent"
    );
    assert!(world.queue("l/").await.is_empty());
}

#[tokio::test]
async fn waiters_acquire_lock_in_fifo_order() {
    let world = world().await;
    for lease in 1..=4 {
        world.lease(lease).await;
    }
    world.lock_now("l", 1).await.unwrap();
    let second = world.lock("l", 2, None);
    world.await_queue("l/", &["l/1", "l/2"]).await;
    let third = world.lock("l", 3, None);
    world.await_queue("l/", &["l/1", "l/2", "l/3"]).await;
    let fourth = world.lock("l", 4, None);
    world.await_queue("l/", &["l/1", "l/2", "l/3", "l/4"]).await;

    // Removing a waiter from the middle of the queue leaves the others waiting.
    world.unlock("l/3").await.unwrap();
    assert_error(&join(third).await.unwrap_err(), LOST);
    assert!(!second.is_finished() && !fourth.is_finished());
    world.unlock("l/1").await.unwrap();
    assert_eq!(join(second).await.unwrap().0, "l/2");
    assert!(!fourth.is_finished());
    world.revoke(2).await;
    assert_eq!(join(fourth).await.unwrap().0, "l/4");
}

#[tokio::test]
async fn waiter_with_revoked_lease_never_acquires_lock() {
    let (world, waiting) = contended_lock().await;
    world.revoke(2).await;
    // The waiter fails immediately, while the lock is still held.
    assert_error(&join(waiting).await.unwrap_err(), LOST);
    assert_eq!(world.queue("l/").await, ["l/1"]);
}

#[tokio::test]
async fn recreated_key_takes_new_queue_position() {
    let (world, first) = contended_lock().await;
    world.unlock("l/2").await.unwrap();
    let second = world.lock("l", 2, None);
    assert_error(&join(first).await.unwrap_err(), LOST);
    world.await_queue("l/", &["l/1", "l/2"]).await;
    world.unlock("l/1").await.unwrap();
    assert_eq!(join(second).await.unwrap().0, "l/2");
}

#[tokio::test]
async fn timed_out_waiter_deletes_its_key() {
    let world = world_with_leases().await;
    world.lock_now("l", 1).await.unwrap();
    // Long enough for the server's error to arrive before tonic's client-side timeout.
    let late = world.lock("l", 2, Some(Duration::from_secs(3)));
    let late = join(late).await.unwrap_err();
    let expected = (
        Code::DeadlineExceeded,
        "context deadline exceeded",
        "timeout",
    );
    assert_error(&late, expected);
    world.await_queue("l/", &["l/1"]).await;
}

#[tokio::test]
async fn timed_out_duplicate_waiter_keeps_shared_key() {
    let (world, first) = contended_lock().await;
    let second = world.lock("l", 2, Some(Duration::from_millis(500)));
    join(second).await.unwrap_err();
    world.unlock("l/1").await.unwrap();
    assert_eq!(join(first).await.unwrap().0, "l/2");
}

#[tokio::test]
async fn canceled_waiter_deletes_its_key() {
    let (world, waiting) = contended_lock().await;
    waiting.abort();
    world.await_queue("l/", &["l/1"]).await;
}

#[tokio::test]
async fn compaction_does_not_affect_waiters() {
    let (world, waiting) = contended_lock().await;
    let revision = world.unlock("no/such/key").await.unwrap();
    let request = CompactionRequest {
        revision,
        physical: true,
    };
    world.kv().compact(request).await.unwrap();
    world.unlock("l/1").await.unwrap();
    assert_eq!(join(waiting).await.unwrap().0, "l/2");
}

#[tokio::test]
async fn lock_without_lease_gets_one_minute_lease() {
    let world = world().await;
    let (key, _revision) = world.lock_now("l", 0).await.unwrap();
    let lease = std::str::from_utf8(&key[2..]).unwrap();
    let lease = i64::from_str_radix(lease, 16).unwrap();
    let mut leases = world.leases();
    let request = LeaseTimeToLiveRequest {
        id: lease,
        keys: true,
    };
    let response = ok(leases.lease_time_to_live(request).await);
    assert_eq!((response.granted_ttl, response.keys), (60, vec![key]));

    // A waiter that times out revokes its implicit lease.
    let late = world.lock("l", 0, Some(Duration::from_millis(500)));
    join(late).await.unwrap_err();
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let listed = ok(leases
            .lease_leases(hstore_proto::etcdserverpb::LeaseLeasesRequest {})
            .await);
        if listed.leases.len() == 1 {
            break;
        }
        assert!(Instant::now() < deadline);
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn waiters_fail_on_shutdown() {
    let (world, waiting) = contended_lock().await;
    world.stop().await;
    assert_error(&join(waiting).await.unwrap_err(), STOPPED);
}

#[tokio::test]
async fn errors_match_etcd() {
    let world = world().await;
    let unknown = world.lock_now("l", 7).await.unwrap_err();
    assert_error(&unknown, LEASE_NOT_FOUND);
    let empty = world.unlock("").await.unwrap_err();
    assert_error(&empty, EMPTY_KEY);
    let long = world.lock_now(&"x".repeat(70), 7).await.unwrap_err();
    assert_eq!(status::read(&long).code.as_str(), "key_too_large");
}
