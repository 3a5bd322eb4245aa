//! All nodes make the same authorization decisions, even after missing changes.

use std::collections::BTreeMap;

use bytes::Bytes;
use hstore_core::auth::{Access, AuthRefusal};
use hstore_core::range::Range;
use hstore_workload::auth::grant;

use crate::support::*;

const KEY: KeyRange = KeyRange::One(Bytes::from_static(b"u"));

async fn may_write(node: &Node, key: &str) -> bool {
    match propose_as(user(node, "u"), node, put(key, "x", None).command).await {
        Ok(Reply::Put { .. }) => true,
        Err(Refusal::Auth(AuthRefusal::PermissionDenied)) => false,
        other => panic!("{other:?}"),
    }
}

async fn may_read(node: &Node, key: &'static str) -> bool {
    let range = Range::new(KeyRange::One(Bytes::from_static(key.as_bytes())));
    let principal = user(node, "u");
    let read = node.range(&principal, range, Consistency::Linearizable, soon());
    match read.await.unwrap().1 {
        Ok(_found) => true,
        Err(Refusal::Auth(AuthRefusal::PermissionDenied)) => false,
        Err(other) => panic!("{other:?}"),
    }
}

/// In etcd issue 14571, a member that missed an auth change and restarted authorized requests
/// differently, so replicas diverged. This test delivers the change by log and by snapshot.
#[test]
fn etcd_14571_restarted_member_applies_missed_auth_change() {
    run(71, async |world| {
        snapshot_early(&world);
        let nodes = world.cluster(3).await;
        enable_auth(&nodes[0], KEY, Access::Write).await;
        let mut expected = BTreeMap::new();
        for (round, needs_snapshot) in [false, true].into_iter().enumerate() {
            let behind = (world.wait_leader().await + 1) % 3;
            world.crash(behind).await;
            let node = world.node((behind + 1) % 3).unwrap();
            let access = [Access::Read, Access::ReadWrite][round];
            execute(&node, Command::Auth(grant("r", KEY, access))).await;
            for n in 0..if needs_snapshot { 100 } else { 1 } {
                let key = format!("k{round}-{n}");
                let value = "x".repeat(2000);
                write(&node, &key, &value).await.unwrap();
                expected.insert(Bytes::from(key), Bytes::from(value));
            }
            if needs_snapshot {
                wait_purged(&world).await;
            }
            let restarted = world.start(behind).await;
            world.settle().await;
            for node in world.running() {
                assert_eq!(
                    may_write(&node, "u").await,
                    access.writes(),
                    "round {round}"
                );
                assert!(may_read(&node, "u").await && !may_read(&node, "k0-0").await);
                assert!(!may_write(&node, "other").await);
            }
            if access.writes() {
                expected.insert(Bytes::from_static(b"u"), Bytes::from_static(b"x"));
            }
            world.settle().await;
            assert_eq!(restarted.auth().revision(), node.auth().revision());
        }
        world.check(&expected).await;
    });
}

/// The followers commit the change while the leader's own disk is stuck.
#[test]
fn auth_state_is_untrusted_after_crash_that_may_have_undone_a_change() {
    for is_disk_stuck in [false, true] {
        run(1, async |world| {
            let nodes = world.cluster(3).await;
            world.settle().await;
            if is_disk_stuck {
                world.disk_latency(0).stall();
            }
            let enable = enable_auth(&nodes[0], KEY, Access::Write);
            let _may_hang = tokio::time::timeout(Duration::from_secs(1), enable).await;
            let served = nodes[0].auth().revision();
            (0..3).for_each(|host| world.cut_power(host));
            let node = world.start(0).await;
            let is_trusted = node.auth_recovered(soon()).await.is_ok();
            assert_eq!(is_trusted, node.auth().revision() == served);
            assert_eq!(is_trusted, is_disk_stuck);
        });
    }
}
