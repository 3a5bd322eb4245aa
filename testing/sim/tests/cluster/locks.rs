//! Lock requests under crashes, partitions and permission changes.

use hstore_core::auth::{Access, AuthCommand, AuthRefusal};
use hstore_node::{Claim, ClaimError, ClaimKind, ClaimLease, PendingClaim};
use hstore_workload::auth::add_user;
use tokio::time::timeout;

use crate::support::*;

/// Covers an election and the expiry of a short lease, with a margin.
const LOCK_TIMEOUT: Duration = Duration::from_secs(15);

async fn enqueue(node: &Node, lease: i64, within: Option<Duration>) -> PendingClaim {
    enqueue_as(Principal::Anonymous, node, lease, within).await
}

async fn enqueue_as(
    principal: Principal,
    node: &Node,
    lease: i64,
    within: Option<Duration>,
) -> PendingClaim {
    let claim = Claim {
        principal,
        name: "l".into(),
        lease: ClaimLease::Named(lease),
        kind: ClaimKind::Lock,
    };
    let deadline = within.map(|within| Instant::now() + within);
    let mut pending = node.claim(claim, deadline, false).unwrap();
    pending.joined().await;
    pending
}

/// Waits until only the holder's key remains.
async fn wait_for_empty_queue(node: &Node) {
    let started_at = Instant::now();
    while read_all(node).await.len() > 1 {
        assert!(started_at.elapsed() < LOCK_TIMEOUT);
        sleep(Duration::from_millis(50)).await;
    }
}

#[test]
fn lock_passes_to_next_waiter_after_leader_crash() {
    for seed in 60..64 {
        run(seed, async |world| {
            let nodes = world.cluster(3).await;
            let leader = world.wait_leader().await;
            let other = &nodes[(leader + 1) % 3];
            grant_lease(other, 1, 4).await;
            grant_lease(other, 2, 600).await;
            let first = enqueue(&nodes[leader], 1, None).await;
            let first = timeout(LOCK_TIMEOUT, first.wait()).await.unwrap().unwrap();
            let second = enqueue(other, 2, None).await;
            world.crash(leader).await;
            let second = timeout(LOCK_TIMEOUT, second.wait()).await.unwrap().unwrap();
            assert!(second.token > first.token);
            assert!(second.header.revision >= second.token);
            world.start(leader).await;
            world.settle().await;
        });
    }
}

#[test]
fn isolated_waiter_acquires_lock_only_after_healing() {
    run(64, async |world| {
        let nodes = world.cluster(3).await;
        let leader = world.wait_leader().await;
        let isolated = (leader + 1) % 3;
        let healthy = (leader + 2) % 3;
        grant_lease(&nodes[healthy], 1, 600).await;
        grant_lease(&nodes[healthy], 2, 600).await;
        let first = enqueue(&nodes[healthy], 1, None).await;
        let first = first.wait().await.unwrap();
        let second = enqueue(&nodes[isolated], 2, None).await;
        isolate(&world, isolated);
        let release = nodes[healthy].resign(&Principal::Anonymous, &first.key, first.token, soon());
        release.await.unwrap();
        let mut second = std::pin::pin!(second.wait());
        assert!(timeout(LOCK_TIMEOUT, &mut second).await.is_err());
        world.net.heal();
        timeout(LOCK_TIMEOUT, second).await.unwrap().unwrap();
    });
}

#[test]
fn timed_out_waiter_key_is_deleted_when_quorum_returns() {
    run(65, async |world| {
        let nodes = world.cluster(3).await;
        let leader = world.wait_leader().await;
        let isolated = (leader + 1) % 3;
        let healthy = (leader + 2) % 3;
        grant_lease(&nodes[isolated], 1, 600).await;
        grant_lease(&nodes[isolated], 2, 600).await;
        let first = enqueue(&nodes[healthy], 1, None).await;
        first.wait().await.unwrap();
        let late = enqueue(&nodes[isolated], 2, Some(Duration::from_secs(2))).await;
        isolate(&world, isolated);
        let late = timeout(LOCK_TIMEOUT, late.wait()).await.unwrap();
        assert_eq!(late, Err(ClaimError::NotInTime));
        assert_eq!(read_all(&nodes[healthy]).await.len(), 2);
        world.net.heal();
        wait_for_empty_queue(&nodes[healthy]).await;
        world.settle().await;
    });
}

#[test]
fn waiter_is_rejected_when_permission_is_revoked() {
    run(66, async |world| {
        let nodes = world.cluster(3).await;
        let node = &nodes[(world.wait_leader().await + 1) % 3];
        execute(node, Command::Auth(add_user("outsider", None))).await;
        enable_auth(node, KeyRange::prefix(&"l/".into()), Access::ReadWrite).await;
        node.caught_up(soon()).await.unwrap();
        for lease in 1..4 {
            grant_lease(node, lease, 600).await;
        }
        let denied = Err(ClaimError::Refused(Refusal::Auth(
            AuthRefusal::PermissionDenied,
        )));
        let unauthorized = enqueue_as(user(node, "outsider"), node, 3, None).await;
        assert_eq!(unauthorized.wait().await, denied);
        let first = enqueue_as(user(node, "u"), node, 1, None).await;
        first.wait().await.unwrap();
        let second = enqueue_as(user(node, "u"), node, 2, None).await;
        let revoke = AuthCommand::RevokeRole {
            user: "u".into(),
            role: "r".into(),
        };
        execute(node, Command::Auth(revoke)).await;
        let second = timeout(LOCK_TIMEOUT, second.wait()).await.unwrap();
        assert_eq!(second, denied);
        // The waiter's key is deleted despite the missing permission.
        wait_for_empty_queue(node).await;
    });
}

/// The release that a follower has applied may be arbitrarily old.
#[test]
fn only_the_leader_hands_a_lock_over_without_a_round_trip() {
    run(65, async |world| {
        let nodes = crate::round_trips::distant_cluster(&world, 3).await;
        for lease in 1..=3 {
            grant_lease(&nodes[0], lease, 600).await;
        }
        let first = enqueue(&nodes[0], 1, None).await.wait().await.unwrap();
        let second = enqueue(&nodes[0], 2, None).await;
        let third = enqueue(&nodes[1], 3, None).await;
        sleep(Duration::from_secs(1)).await;
        nodes[0]
            .resign(&Principal::Anonymous, &first.key, first.token, soon())
            .await
            .unwrap();
        let second = timeout(Duration::from_millis(20), second.wait())
            .await
            .unwrap()
            .unwrap();

        world.net.add_rule(hstore_sim::net::Rule::Clog {
            from: world.address(1),
            to: world.address(0),
        });
        nodes[0]
            .resign(&Principal::Anonymous, &second.key, second.token, soon())
            .await
            .unwrap();
        assert!(timeout(Duration::from_secs(1), third.wait()).await.is_err());
        assert_eq!(
            nodes[1].status().store.revision,
            nodes[0].status().store.revision
        );
    });
}
