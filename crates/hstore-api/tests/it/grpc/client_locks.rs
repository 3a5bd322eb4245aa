//! Tests of the client library's sessions, locks and elections against a real node.

use std::time::Duration;

use hstore_client::{Client, Error, Fence, Session, txn};
use hstore_core::id::Revision;
use tokio::time::Instant;

use crate::testing::*;

const TTL: Duration = Duration::from_mins(1);

impl World {
    fn client(&self) -> Client {
        Client::connect(&[self.address.to_string()]).unwrap()
    }

    async fn await_sessions(&self, prefix: &str, sessions: [&Session; 2]) {
        let [one, two] = sessions.map(|session| format!("{prefix}{:x}", session.lease()));
        self.await_queue(prefix, &[&one, &two]).await;
    }

    async fn session(&self) -> Session {
        self.client().session(TTL).await.unwrap()
    }
}

#[tokio::test]
async fn lock_is_exclusive_and_fencing_token_increases() {
    let world = world().await;
    let one = world.session().await;
    let two = world.session().await;
    let first = one.lock("l").await.unwrap();
    assert_eq!(first.key(), format!("l/{:x}", one.lease()).as_bytes());
    let again = one.lock("l").await.unwrap();
    assert_eq!(again.token(), first.token(), "locking is idempotent");
    let waiting = tokio::spawn({
        let two = two.clone();
        async move { two.lock("l").await }
    });
    world.await_sessions("l/", [&one, &two]).await;
    assert!(!waiting.is_finished());
    assert!(first.clone().unlock().await.unwrap());
    let second = within(waiting).await.unwrap().unwrap();
    assert!(second.token() > first.token());
    assert!(!first.unlock().await.unwrap(), "already unlocked");
}

#[tokio::test]
async fn fenced_write_from_former_holder_is_rejected() {
    let world = world().await;
    let client = world.client();
    let one = world.session().await;
    let two = world.session().await;
    let first = one.lock("l").await.unwrap();
    let write = || vec![txn::put("data", "first")];
    client.fenced(first.fence(), write()).await.unwrap();

    // Revoke the lease without the holder noticing.
    world.revoke(one.lease()).await;
    let late = client.fenced(first.fence(), write()).await;
    assert_eq!(late, Err(Error::LockLost));
    let second = within(two.lock("l")).await.unwrap();
    let late = client.fenced(first.fence(), write()).await;
    assert_eq!(late, Err(Error::LockLost));
    let write = vec![txn::put("data", "second")];
    client.fenced(second.fence(), write).await.unwrap();
    // Another process can rebuild the fence from its key and token.
    let rebuilt = Fence::new(second.key().clone(), second.token());
    assert_eq!(&rebuilt, second.fence());
    let wrong = Fence::new(second.key().clone(), Revision(second.token().0 - 1));
    let result = client.fenced(&wrong, Vec::new()).await;
    assert_eq!(result, Err(Error::LockLost));
}

#[tokio::test]
async fn timed_out_waiter_leaves_queue() {
    let world = world().await;
    let one = world.session().await;
    let two = world.session().await;
    let first = one.lock("l").await.unwrap();
    let key = format!("l/{:x}", one.lease());
    for time in [Duration::ZERO, Duration::from_millis(200)] {
        let late = within(two.lock_within("l", time)).await.unwrap();
        assert!(late.is_none());
        assert_eq!(world.queue("l/").await, std::slice::from_ref(&key));
    }
    first.unlock().await.unwrap();
    let free = two.lock_within("l", Duration::ZERO).await.unwrap();
    assert!(free.is_some());
}

#[tokio::test]
async fn holders_and_waiters_detect_lost_lease() {
    let world = world().await;
    let one = world
        .client()
        .session(Duration::from_secs(3))
        .await
        .unwrap();
    let two = world.session().await;
    let held = one.lock("l").await.unwrap();
    let waiting = tokio::spawn({
        let two = two.clone();
        async move { two.lock("l").await }
    });
    world.await_sessions("l/", [&one, &two]).await;
    world.revoke(two.lease()).await;
    let lost = within(waiting).await.unwrap();
    assert_eq!(lost.err(), Some(Error::LockLost));
    world.revoke(one.lease()).await;
    within(held.lost()).await;
    // The next renewal finds no lease.
    within(one.lost()).await;
    assert!(one.is_lost());
    assert_eq!(one.lock("l").await.err(), Some(Error::LockLost));
    one.close().await.unwrap();
}

#[tokio::test]
async fn disconnected_session_is_lost_after_its_ttl() {
    let world = world().await;
    let started_at = Instant::now();
    let session = world
        .client()
        .session(Duration::from_secs(2))
        .await
        .unwrap();
    world.node.abort();
    within(session.lost()).await;
    let elapsed = started_at.elapsed();
    let bounds = Duration::from_millis(1900)..Duration::from_millis(4500);
    assert!(bounds.contains(&elapsed), "{elapsed:?}");
}

#[tokio::test]
async fn observer_follows_election_leader() {
    let world = world().await;
    let client = world.client();
    let one = world.session().await;
    let two = world.session().await;
    assert_eq!(client.leader("e").await.unwrap(), None);
    let mut observation = client.observe("e");
    let first = within(one.campaign("e", "a")).await.unwrap();
    let observed = within(observation.next()).await.unwrap();
    assert_eq!(
        (&observed.key, &observed.value[..]),
        (first.key(), &b"a"[..])
    );
    first.proclaim("b").await.unwrap();
    assert_eq!(within(observation.next()).await.unwrap().value, "b");
    let waiting = tokio::spawn({
        let two = two.clone();
        async move { two.campaign("e", "c").await }
    });
    world.await_sessions("e/", [&one, &two]).await;
    first.clone().resign().await.unwrap();
    let second = within(waiting).await.unwrap().unwrap();
    assert!(second.token() > first.token());
    assert_eq!(within(observation.next()).await.unwrap().value, "c");
    assert_eq!(first.proclaim("d").await, Err(Error::ElectionLost));
    let leader = client.leader("e").await.unwrap().unwrap();
    assert_eq!((leader.value, leader.lease), ("c".into(), two.lease()));
}
