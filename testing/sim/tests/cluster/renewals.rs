//! Renewals that are acknowledged before they are logged last a full TTL under any fault.

use hstore_core::auth::{Access, AuthCommand};
use hstore_core::outcome::LeaseReply;

use crate::leases::{assert_expires, attach};
use crate::support::*;

const LEASE: i64 = 7;
const TTL: i64 = 20;
const RENEWED: Result<Reply, Refusal> = Ok(Reply::Lease(LeaseReply::Renewed { ttl: TTL }));

async fn renew_as(user: &Principal, node: &Node, lease: i64) -> Result<Reply, Refusal> {
    node.renew_lease(user, lease, soon())
        .await
        .unwrap()
        .1
        .result
}

async fn renew(node: &Node, lease: i64) {
    assert_eq!(renew_as(&Principal::Node, node, lease).await, RENEWED);
}

/// Starts a cluster with `LEASE` and its key, 6 to 8 s after a logged renewal. Returns the nodes, of
/// which the first leads, just after it has logged its renewals.
async fn cluster(world: &World, size: usize) -> Vec<Node> {
    let nodes = world.cluster(size).await;
    grant_lease(&nodes[0], LEASE, TTL).await;
    attach(&nodes[0], "a", LEASE).await;
    sleep(Duration::from_secs(3)).await;
    renew(&nodes[0], LEASE).await;
    sleep(Duration::from_secs(6)).await;
    let last = nodes[0].status().last;
    wait_for("the leader logs", || nodes[0].status().last > last).await;
    sleep(Duration::from_millis(100)).await;
    assert_eq!(world.leader(), Some(0));
    nodes
}

/// Renews `LEASE` through `host`, checks that nothing was logged, and returns the time of sending.
async fn renew_unlogged(nodes: &[Node], host: usize) -> Instant {
    let sent_at = Instant::now();
    let last = nodes[0].status().last;
    renew(&nodes[host], LEASE).await;
    assert_eq!(nodes[0].status().last, last);
    sent_at
}

#[test]
fn unlogged_renewal_is_reported_by_every_node_and_lasts_its_ttl() {
    for (size, host) in [(1, 0), (3, 1), (5, 4)] {
        run(50, async |world| {
            let nodes = cluster(&world, size).await;
            let sent_at = renew_unlogged(&nodes, host).await;
            for node in &nodes {
                let total = remaining_ttl(node, LEASE).await.unwrap() + sent_at.elapsed();
                assert_eq!(total.as_secs(), 20, "{total:?}");
            }
            assert_expires(&world, sent_at, 20).await;
        });
    }
}

#[test]
fn unlogged_renewal_survives_leader_kills_that_extend_it_once() {
    run(51, async |world| {
        let nodes = cluster(&world, 3).await;
        let sent_at = renew_unlogged(&nodes, 1).await;
        for _ in 0..3 {
            let leader = world.wait_leader().await;
            world.kill(leader).await;
            sleep(Duration::from_secs(2)).await;
            world.start(leader).await;
            sleep(Duration::from_secs(2)).await;
        }
        assert_expires(&world, sent_at, 20).await;
    });
}

#[test]
fn unlogged_renewal_survives_power_loss_of_all_nodes() {
    run(52, async |world| {
        let nodes = cluster(&world, 3).await;
        let sent_at = renew_unlogged(&nodes, 0).await;
        (0..3).for_each(|host| world.cut_power(host));
        start_all(&world, 0..3).await;
        world.wait_leader().await;
        assert_expires(&world, sent_at, 20).await;
    });
}

#[test]
fn isolated_leader_acknowledges_nothing_and_its_earlier_renewal_survives() {
    run(53, async |world| {
        let nodes = cluster(&world, 3).await;
        // After a follower's batch, the leader asks that follower first.
        renew_unlogged(&nodes, 1).await;
        let sent_at = renew_unlogged(&nodes, 0).await;
        isolate(&world, 0);
        let deadline = sent_at + Duration::from_secs(5);
        let renewal = nodes[0]
            .renew_lease(&Principal::Node, LEASE, deadline)
            .await;
        assert!(renewal.is_err(), "{renewal:?}");
        world.net.heal();
        assert_expires(&world, sent_at, 20).await;
    });
}

#[test]
fn leader_change_does_not_extend_an_abandoned_lease() {
    run(54, async |world| {
        let nodes = cluster(&world, 3).await;
        let sent_at = renew_unlogged(&nodes, 2).await;
        sleep(Duration::from_secs(13)).await;
        world.kill(0).await;
        assert_expires(&world, sent_at, 20).await;
    });
}

#[test]
fn lagging_follower_does_not_renew_for_a_deleted_user_or_a_revoked_lease() {
    run(55, async |world| {
        let nodes = cluster(&world, 3).await;
        enable_auth(&nodes[0], KeyRange::all(), Access::Write).await;
        nodes[1].caught_up(soon()).await.unwrap();
        let deleted = user(&nodes[1], "u");
        assert_eq!(renew_as(&deleted, &nodes[1], LEASE).await, RENEWED);
        // A node applies an authentication change only after syncing it.
        world.disk_latency(1).stall();
        let name = "u".into();
        execute(&nodes[0], Command::Auth(AuthCommand::UserDelete { name })).await;
        let refused = renew_as(&deleted, &nodes[1], LEASE).await;
        assert!(matches!(refused, Err(Refusal::Auth(_))), "{refused:?}");
        assert!(nodes[1].auth().user("u").is_some());
        execute(&nodes[0], Command::RevokeLease { lease: LEASE }).await;
        for node in &nodes {
            let refused = renew_as(&Principal::Node, node, LEASE).await;
            assert_eq!(refused, Err(Refusal::LeaseNotFound));
        }
    });
}

#[test]
fn leases_renewed_every_third_of_their_ttl_share_log_entries() {
    run(56, async |world| {
        let nodes = world.cluster(3).await;
        let grants = (1..=66).map(|lease| grant_lease(&nodes[0], lease, TTL));
        futures::future::join_all(grants).await;
        sleep(Duration::from_secs(3)).await;
        let mut entries = Vec::new();
        for _ in 0..3 {
            let before = nodes[0].status().last.unwrap();
            let start = Instant::now();
            for lease in 1..=66 {
                renew(&nodes[lease as usize % 3], lease).await;
                tokio::time::sleep_until(start + Duration::from_millis(100 * lease as u64)).await;
            }
            entries.push(nodes[0].status().last.unwrap().0 - before.0);
        }
        // The first renewal of each lease is logged. After that, two entries a second suffice.
        assert!(entries[0] >= 66, "{entries:?}");
        assert!(entries[1..].iter().all(|count| *count <= 14), "{entries:?}");
    });
}

#[test]
fn renewed_lease_expires_although_every_commit_is_slow() {
    run(57, async |world| {
        let nodes = cluster(&world, 1).await;
        renew_unlogged(&nodes, 0).await;
        let latency = Duration::from_millis(2500);
        world.disk_latency(0).slow(latency, latency + latency / 10);
        sleep(Duration::from_mins(2)).await;
        let read = read(&nodes[0], Consistency::Serializable, TIMEOUT);
        assert_eq!(read.await.unwrap().1, []);
    });
}
