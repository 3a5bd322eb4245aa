//! A node that runs short of disk space reclaims it, and then refuses growth without stopping.

use std::time::Duration;

use futures::future::join_all;
use hstore_core::auth::Principal;
use hstore_core::command::Delete;
use hstore_core::key::KeyRange;
use hstore_core::proposal::{Command, Proposal};
use hstore_core::reply::Refusal;
use hstore_node::{Consistency, Node};
use tokio::time::sleep;

use super::repair::{SEGMENT_BYTES, compact, noise, propose, put};
use super::segments::{SEGMENTS, is_readable};
use super::{Host, cluster_on, deadline, small_segments, until};

const VALUE_BYTES: usize = 10_000;

/// Returns a cluster whose last node has a disk of so many WAL segments.
async fn with_small_disk(voters: u8, segments: u64) -> (Vec<Host>, Vec<Node>) {
    let (hosts, nodes) = cluster_on(small_segments(), voters).await;
    hosts
        .last()
        .unwrap()
        .disk
        .set_capacity(Some(segments * SEGMENT_BYTES));
    join_all(nodes.iter().map(Node::start_self_repair)).await;
    (hosts, nodes)
}

async fn is_accepted(node: &Node, key: u64) -> bool {
    let proposal = Proposal::new(Principal::Node, Command::Put(noise(node, key, VALUE_BYTES)));
    let (_header, outcome) = node.submit(proposal, deadline()).await.unwrap();
    let check = |refusal: &Refusal| assert_eq!(*refusal, Refusal::NoSpace);
    outcome.result.inspect_err(check).is_ok()
}

async fn delete(node: &Node, keys: impl Iterator<Item = u64>) {
    for key in keys {
        let (keys, prev_kv) = (KeyRange::One(key.to_string().into()), false);
        propose(node, Command::Delete(Delete { keys, prev_kv })).await;
    }
    compact(node).await;
}

#[tokio::test(start_paused = true)]
async fn full_disk_raises_the_alarm_until_keys_are_deleted() {
    for (voters, segments) in [(1, 5), (1, 12), (2, 12)] {
        let (_hosts, nodes) = with_small_disk(voters, segments).await;
        let (leader, full) = (&nodes[0], nodes.last().unwrap());
        let mut keys = 0;
        while is_accepted(leader, keys).await {
            keys += 1;
            // Before the alarm, a leader knows only about its own disk.
            if voters > 1 {
                sleep(Duration::from_millis(20)).await;
            }
        }
        assert!(
            keys * VALUE_BYTES as u64 > (segments - 2) * SEGMENT_BYTES / 2,
            "{keys}"
        );
        sleep(Duration::from_secs(2)).await;
        // Without pacing, the log of the rejected writes would fill the disk.
        for _ in 0..200 {
            keys += u64::from(is_accepted(leader, keys).await);
        }
        assert_eq!(leader.notices().alarms[0].node, full.status().node);
        assert!(is_readable(full, 0, Consistency::Linearizable).await);
        delete(leader, (0..keys).step_by(2)).await;
        until(|| leader.notices().alarms.is_empty()).await;
        put(full, 0, VALUE_BYTES).await;
    }
}

#[tokio::test(start_paused = true)]
async fn garbage_is_reclaimed_before_the_alarm() {
    let (hosts, nodes) = with_small_disk(1, 1000).await;
    let (host, node) = (&hosts[0], &nodes[0]);
    for key in 0..200 {
        put(node, key, VALUE_BYTES).await;
    }
    sleep(Duration::from_secs(1)).await;
    delete(node, (0..200).step_by(5)).await;
    sleep(Duration::from_secs(20)).await;
    assert!(host.bytes(SEGMENTS) > 1_900_000, "a fifth is tolerated");
    host.disk.set_capacity(Some(16 * SEGMENT_BYTES));
    until(|| {
        assert_eq!(node.notices().alarms, []);
        host.bytes(SEGMENTS) < 1_700_000
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn spare_wal_segments_are_removed_before_the_alarm() {
    let (hosts, nodes) = with_small_disk(1, 1000).await;
    let (host, node) = (&hosts[0], &nodes[0]);
    for key in 0..100 {
        put(node, key, VALUE_BYTES).await;
    }
    sleep(Duration::from_secs(1)).await;
    assert_eq!(host.files("wal").len(), 4);
    host.disk.set_capacity(Some(9 * SEGMENT_BYTES));
    for _ in 0..30 {
        put(node, 0, 1).await;
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn little_data_can_be_updated_on_a_disk_of_three_wal_segments() {
    let (_hosts, nodes) = with_small_disk(1, 3).await;
    for _ in 0..150 {
        put(&nodes[0], 0, 4_000).await;
        compact(&nodes[0]).await;
        sleep(Duration::from_millis(200)).await;
    }
}
