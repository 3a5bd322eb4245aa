//! Leases expire on time, across leader changes.

use bytes::Bytes;
use hstore_core::outcome::LeaseReply;
use hstore_workload::kv;
use tokio::time::sleep_until;

use crate::support::*;

/// How late a lease may expire: one election plus a margin.
const TOLERANCE: Duration = Duration::from_secs(3);

pub(crate) async fn attach(node: &Node, key: impl Into<Bytes>, lease: i64) {
    let mut put = kv::put(key, "");
    put.lease = lease;
    execute(node, Command::Put(put)).await;
}

async fn renew(node: &Node, lease: i64, ttl: i64) {
    let renewed = propose(node, Command::RenewLease { lease }).await;
    assert_eq!(renewed, Ok(Reply::Lease(LeaseReply::Renewed { ttl })));
}

pub(crate) async fn assert_expires(world: &World, sent_at: Instant, ttl_seconds: u64) {
    let ttl = Duration::from_secs(ttl_seconds);
    // Polling any earlier would only slow the test down.
    sleep_until(sent_at + ttl - Duration::from_millis(100)).await;
    let lasted = wait_expired(world).await - sent_at;
    assert!((ttl..=ttl + TOLERANCE).contains(&lasted), "{lasted:?}");
}

/// Waits until all keys are deleted and returns the time.
async fn wait_expired(world: &World) -> Instant {
    loop {
        for node in world.running() {
            if read_all(&node).await.is_empty() {
                return Instant::now();
            }
        }
        sleep(Duration::from_millis(20)).await;
    }
}

#[test]
fn keys_are_deleted_when_lease_expires() {
    run(40, async |world| {
        let nodes = world.cluster(3).await;
        let sent_at = Instant::now();
        grant_lease(&nodes[1], 7, 10).await;
        attach(&nodes[2], "a", 7).await;
        attach(&nodes[0], "b", 7).await;
        assert_expires(&world, sent_at, 10).await;
        for node in &nodes {
            assert_eq!(remaining_ttl(node, 7).await, None);
        }
        let renewed = propose(&nodes[0], Command::RenewLease { lease: 7 }).await;
        assert_eq!(renewed, Err(Refusal::LeaseNotFound));
        world.settle().await;
    });
}

#[test]
fn renewal_keeps_lease_alive() {
    run(41, async |world| {
        let nodes = world.cluster(3).await;
        grant_lease(&nodes[0], 7, 5).await;
        attach(&nodes[0], "a", 7).await;
        let mut sent_at = Instant::now();
        for round in 0..20 {
            sleep(Duration::from_secs(3)).await;
            sent_at = Instant::now();
            renew(&nodes[round % 3], 7, 5).await;
            assert_eq!(read_all(&nodes[0]).await.len(), 1);
        }
        assert_expires(&world, sent_at, 5).await;
    });
}

#[test]
fn remaining_ttl_survives_leader_changes() {
    for seed in 42..46 {
        run(seed, async |world| {
            let node = world.cluster(3).await.remove(0);
            let sent_at = Instant::now();
            grant_lease(&node, 7, 60).await;
            attach(&node, "a", 7).await;
            for round in 1..=4 {
                sleep_until(sent_at + Duration::from_secs(10 * round)).await;
                let old_leader = world.wait_leader().await;
                if round % 2 == 0 {
                    world.kill(old_leader).await;
                } else {
                    world.crash(old_leader).await;
                }
                let leader = world.wait_leader().await;
                world.start(old_leader).await;
                let node = world.node(leader).unwrap();
                let left = remaining_ttl(&node, 7).await.unwrap();
                let passed = sent_at.elapsed();
                let total = left + passed;
                assert!(total >= Duration::from_mins(1), "{total:?}");
                assert!(total <= Duration::from_secs(62), "{total:?}");
            }
            assert_expires(&world, sent_at, 60).await;
        });
    }
}

#[test]
fn remaining_ttl_survives_full_outage() {
    run(46, async |world| {
        let node = world.cluster(3).await.remove(0);
        let sent_at = Instant::now();
        grant_lease(&node, 7, 600).await;
        sleep(Duration::from_mins(5)).await;
        let uptime = sent_at.elapsed();
        crash_all(&world, 0..3).await;
        sleep(Duration::from_mins(90)).await;
        start_all(&world, 0..3).await;
        let leader = world.wait_leader().await;
        let left = remaining_ttl(&world.node(leader).unwrap(), 7)
            .await
            .unwrap();
        let expected = Duration::from_mins(10).checked_sub(uptime).unwrap();
        assert!(
            left.abs_diff(expected) <= TOLERANCE,
            "{left:?} of {expected:?}"
        );
    });
}

#[test]
fn renewed_lease_survives_quorum_loss() {
    run(48, async |world| {
        world.cluster(3).await;
        let leader = world.wait_leader().await;
        let node = world.node(leader).unwrap();
        grant_lease(&node, 7, 10).await;
        attach(&node, "a", 7).await;
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        for _ in 0..4 {
            crash_all(&world, others).await;
            sleep(Duration::from_secs(40)).await;
            start_all(&world, others).await;
            let node = world.node(world.wait_leader().await).unwrap();
            renew(&node, 7, 10).await;
        }
        let sent_at = Instant::now();
        let expired_at = wait_expired(&world).await;
        assert!(expired_at <= sent_at + Duration::from_secs(10) + TOLERANCE);
    });
}

#[test]
fn mass_expiry_does_not_block_writes() {
    run(47, async |world| {
        let nodes = world.cluster(3).await;
        let grants = (1..=5000).map(|lease| grant_lease(&nodes[0], lease, 10));
        futures::future::join_all(grants).await;
        let puts = (1..=5000).map(|lease| attach(&nodes[1], format!("leased-{lease}"), lease));
        futures::future::join_all(puts).await;
        let mut longest = Duration::ZERO;
        let until = Instant::now() + Duration::from_secs(20);
        while Instant::now() < until {
            let sent_at = Instant::now();
            write(&nodes[2], "alive", "x").await.unwrap();
            longest = longest.max(sent_at.elapsed());
            sleep(Duration::from_millis(5)).await;
        }
        assert!(longest < Duration::from_millis(500), "{longest:?}");
        assert_eq!(read_all(&nodes[1]).await.len(), 1);
        let (_header, left) = nodes[0].leases(&Principal::Node, soon()).await.unwrap();
        assert_eq!(left, Vec::<i64>::new());
    });
}
