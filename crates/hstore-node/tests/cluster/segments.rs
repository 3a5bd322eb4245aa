//! Damaged segments get their records from other members.

use std::path::PathBuf;
use std::time::Duration;

use futures::future::join_all;
use hstore_core::auth::Principal;
use hstore_core::command::Put;
use hstore_core::key::KeyRange;
use hstore_core::proposal::Command;
use hstore_core::range::Range;
use hstore_node::{Consistency, Node, StopReason};
use tokio::time::{sleep, timeout_at};

use super::repair::{filled, hash, noise, propose, summary};
use super::{Host, deadline, until};

pub(super) const SEGMENTS: &str = "snapshots/segments";

/// Flips a bit in the value of a key that `filled` wrote, and returns the file.
fn damage(host: &Host, key: u64) -> PathBuf {
    let path = host.files(SEGMENTS)[0].with_extension("seg");
    assert!(host.disk.flip(&path, key * 10_000 + 5_000, 1));
    path
}

/// Returns three nodes. On the last, key 0 is damaged and not cached.
async fn with_damaged_follower() -> (Vec<Host>, Vec<Node>) {
    let (hosts, mut nodes) = filled(3).await;
    hosts[2].restart(&mut nodes[2]).await;
    sleep(Duration::from_secs(6)).await;
    damage(&hosts[2], 0);
    (hosts, nodes)
}

pub(super) async fn is_readable(node: &Node, key: u64, consistency: Consistency) -> bool {
    let range = Range::new(KeyRange::One(key.to_string().into()));
    let read = node.range(&Principal::Node, range, consistency, deadline());
    read.await
        .is_ok_and(|(_header, result)| result.unwrap().records.len() == 1)
}

async fn assert_stops_for_damage(node: &Node) {
    let reason = timeout_at(deadline(), node.failed()).await.unwrap();
    assert!(matches!(reason, StopReason::DataCorrupt(_)), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn scrub_repairs_a_segment_without_a_restart() {
    // In the last case, only the third node has the block of the first two.
    for (voters, keys) in [
        (2, &[0][..]),
        (3, &[0]),
        (2, &[0, 5]),
        (3, &[0, 5, 10]),
        (3, &[0, 0, 5]),
    ] {
        let (hosts, mut nodes) = filled(voters).await;
        let expected = hash(&nodes[0]).await;
        let damaged = hosts.iter().zip(keys).map(|(host, key)| damage(host, *key));
        let paths: Vec<_> = damaged.collect();
        let members = hosts.iter().zip(&mut nodes).zip(paths);
        join_all(members.map(async |((host, node), path)| {
            let (halts, status) = host.scrub(node).await;
            assert_eq!((summary(&status).as_str(), halts), ("store", vec![]));
            until(|| !host.files(SEGMENTS).contains(&path)).await;
        }))
        .await;
        for (host, node) in hosts.iter().zip(&mut nodes) {
            node.abort();
            host.engine.crash_machine();
            host.restart(node).await;
            assert_eq!(hash(node).await, expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn read_that_stopped_a_node_waits_for_the_repair_at_the_next_start() {
    for consistency in [Consistency::Linearizable, Consistency::Serializable] {
        let (hosts, mut nodes) = with_damaged_follower().await;
        let (host, node) = (&hosts[2], &mut nodes[2]);
        assert!(!is_readable(node, 0, consistency).await);
        assert_stops_for_damage(node).await;
        host.restart(node).await;
        assert!(is_readable(node, 0, consistency).await);
        until(|| node.scrub_status().repairs == 1).await;
        assert_eq!(summary(&node.scrub_status()), "store");
    }
}

#[tokio::test(start_paused = true)]
async fn watches_wait_for_the_repair_at_the_next_start() {
    let (hosts, mut nodes) = with_damaged_follower().await;
    let (host, node) = (&hosts[2], &mut nodes[2]);
    assert!(!is_readable(node, 0, Consistency::Serializable).await);
    host.network.lanes.pause("compact");
    host.restart(node).await;
    sleep(Duration::from_secs(3)).await;
    assert!(node.watch().is_err());
    host.network.lanes.resume("compact");
    until(|| node.watch().is_ok()).await;
}

#[tokio::test(start_paused = true)]
async fn entry_that_stopped_a_node_waits_for_the_repair_at_the_next_start() {
    let (hosts, mut nodes) = with_damaged_follower().await;
    let put = Put {
        ignore_value: true,
        ..noise(&nodes[0], 0, 0)
    };
    propose(&nodes[0], Command::Put(put)).await;
    assert_stops_for_damage(&nodes[2]).await;
    hosts[2].restart(&mut nodes[2]).await;
    assert_eq!(hash(&nodes[2]).await, hash(&nodes[0]).await);
}

#[tokio::test(start_paused = true)]
async fn single_node_reports_a_lost_block_and_deletes_nothing() {
    let (hosts, mut nodes) = filled(1).await;
    let (host, node) = (&hosts[0], &mut nodes[0]);
    let expected = hash(node).await;
    let files = || {
        ["wal", "snapshots", SEGMENTS]
            .map(|it| host.files(it))
            .concat()
    };
    let before = files();
    damage(host, 0);
    let (halts, status) = host.scrub(node).await;
    assert_eq!((summary(&status).as_str(), halts), ("store!", vec![]));
    assert!(
        status.damage[0].action.contains("restore a backup"),
        "{status:?}"
    );
    sleep(Duration::from_secs(70)).await;
    assert!(before.iter().all(|path| files().contains(path)));

    node.abort();
    host.restart(node).await;
    assert!(is_readable(node, 10, Consistency::Linearizable).await);
    // With the bit flipped back, all data is still there.
    damage(host, 0);
    assert_eq!(hash(node).await, expected);
}
