//! The log and the segments that a leader retains for its followers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use hstore_node::{Duplex, Node};
use tokio::time::{sleep, timeout};

use super::repair::{SEGMENT_BYTES, compact, hash, put};
use super::segments::SEGMENTS;
use super::{Host, Network, cluster_on, deadline, join, small_segments, until};

pub(super) const KEYS: u64 = 100;
const VALUE_BYTES: usize = 20_000;
pub(super) const DATA_BYTES: u64 = KEYS * VALUE_BYTES as u64;

/// Returns a cluster whose snapshot takes about three seconds to transfer.
pub(super) async fn loaded(voters: u8) -> (Vec<Host>, Vec<Node>) {
    let transfer_delay = Some(Duration::from_millis(300));
    let network = Network {
        transfer_delay,
        ..small_segments()
    };
    let (hosts, nodes) = cluster_on(network, voters).await;
    for key in 0..KEYS {
        put(&nodes[0], key, VALUE_BYTES).await;
    }
    sleep(Duration::from_secs(2)).await;
    (hosts, nodes)
}

pub(super) async fn update(leader: &Node, round: u64) {
    put(leader, round % KEYS, VALUE_BYTES).await;
    compact(leader).await;
    sleep(Duration::from_millis(40)).await;
}

#[tokio::test(start_paused = true)]
async fn node_joins_with_one_snapshot_while_checkpoints_pass() {
    let (hosts, nodes) = loaded(1).await;
    let network = &hosts[0].network;
    let leader = &nodes[0];
    let mut checkpoints = BTreeSet::new();
    let writing = async {
        for round in 0..3 * KEYS {
            update(leader, round).await;
            checkpoints.insert(leader.status().snapshot);
        }
    };
    let (_host, node) = tokio::select! {
        biased;
        joined = join(network, leader, 1) => joined,
        () = writing => panic!("the node did not catch up"),
    };
    sleep(Duration::from_secs(10)).await;
    assert_eq!(hash(&node).await, hash(leader).await);
    assert!(checkpoints.len() > 5);
    assert_eq!(network.transfers.load(Ordering::Relaxed), 1);
    assert!(leader.status().log_bytes <= 2 * SEGMENT_BYTES);
}

/// Writes 4 MB a second, which is six times the speed of a transfer, and counts the bytes.
pub(super) async fn flood<T>(leader: &Node, until: impl Future<Output = T>) -> (T, u64) {
    let mut rounds = 0;
    let writing = async {
        while rounds < 10 * KEYS {
            put(leader, rounds % KEYS, VALUE_BYTES).await;
            sleep(Duration::from_millis(5)).await;
            rounds += 1;
        }
    };
    let output = tokio::select! {
        biased;
        output = until => output,
        () = writing => panic!("the flood ended first"),
    };
    (output, rounds * VALUE_BYTES as u64)
}

#[tokio::test(start_paused = true)]
async fn writes_are_paced_only_until_a_new_member_has_caught_up() {
    let (hosts, nodes) = loaded(1).await;
    let network = &hosts[0].network;
    let leader = &nodes[0];
    let mut joining = Box::pin(join(network, leader, 1));
    assert!(
        timeout(Duration::from_millis(500), &mut joining)
            .await
            .is_err()
    );
    let (_joined, bytes) = flood(leader, joining).await;
    assert!(
        (DATA_BYTES / 4..DATA_BYTES * 3 / 4).contains(&bytes),
        "{bytes}"
    );
    let ((), bytes) = flood(leader, sleep(Duration::from_secs(1))).await;
    assert!(bytes > DATA_BYTES, "{bytes}");
}

#[tokio::test(start_paused = true)]
async fn voter_that_receives_a_snapshot_does_not_pace_writes() {
    let (hosts, mut nodes) = loaded(3).await;
    let leader = nodes[0].clone();
    nodes[2].stop(deadline()).await;
    for round in 0..2 * KEYS {
        update(&leader, round).await;
    }
    hosts[2].restart(&mut nodes[2]).await;
    until(|| nodes[2].snapshot_progress() > 0).await;
    let ((), bytes) = flood(&leader, sleep(Duration::from_secs(1))).await;
    assert!(bytes > DATA_BYTES, "{bytes}");
}

#[tokio::test(start_paused = true)]
async fn follower_needs_no_snapshot_after_a_short_outage() {
    let (hosts, mut nodes) = loaded(3).await;
    nodes[2].stop(deadline()).await;
    sleep(Duration::from_secs(5)).await;
    for round in 0..KEYS / 6 {
        update(&nodes[0], round).await;
    }
    sleep(Duration::from_secs(5)).await;
    hosts[2].restart(&mut nodes[2]).await;
    assert_eq!(hash(&nodes[2]).await, hash(&nodes[0]).await);
    assert_eq!(hosts[0].network.transfers.load(Ordering::Relaxed), 0);
    let leader = &nodes[0];
    until(|| {
        leader.status().purged.unwrap().index.0 + 1 >= leader.status().snapshot.unwrap().index.0
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn unreachable_follower_holds_little_log_and_no_segments() {
    let (hosts, mut nodes) = loaded(3).await;
    let network = &hosts[0].network;
    let leader = nodes[0].clone();
    // The second time, it dies while it receives a snapshot.
    for transfers in 1..=2 {
        nodes[2].abort();
        network.nodes.lock().unwrap().remove("c");
        sleep(Duration::from_secs(5)).await;
        for round in 0..2 * KEYS {
            update(&leader, round).await;
            let log = leader.status().log_bytes;
            let segments = hosts[0].bytes(SEGMENTS);
            assert!(log < DATA_BYTES, "{log} at {round}");
            assert!(segments < DATA_BYTES * 3 / 2, "{segments} at {round}");
        }
        hosts[2].restart(&mut nodes[2]).await;
        until(|| network.transfers.load(Ordering::Relaxed) >= transfers).await;
        until(|| nodes[2].snapshot_progress() > 0).await;
    }
    assert_eq!(hash(&nodes[2]).await, hash(&leader).await);
}

#[tokio::test(start_paused = true)]
async fn idle_members_keep_the_log_for_one_that_is_down() {
    // The successor of a stopped leader does not know that member's position.
    for stopped in [2, 0] {
        let (hosts, mut nodes) = loaded(3).await;
        join_all(nodes.iter().map(Node::start_self_repair)).await;
        nodes[stopped].stop(deadline()).await;
        // The missed entries span two WAL segments.
        for round in 0..KEYS / 6 {
            update(&nodes[1], round).await;
        }
        sleep(Duration::from_secs(15)).await;
        hosts[stopped].restart(&mut nodes[stopped]).await;
        assert_eq!(hash(&nodes[stopped]).await, hash(&nodes[1]).await);
        assert_eq!(hosts[0].network.transfers.load(Ordering::Relaxed), 0);
        until(|| hosts[1].bytes("wal") == SEGMENT_BYTES).await;
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_transfers_are_acknowledged_only_once_installed() {
    let (mut hosts, mut nodes) = loaded(3).await;
    let network = Arc::clone(&hosts[0].network);
    nodes[2].stop(deadline()).await;
    let before = Arc::new(hosts[2].disk.synced_copy());
    for key in 0..KEYS / 2 {
        put(&nodes[0], key, 2 * VALUE_BYTES).await;
    }
    sleep(Duration::from_secs(5)).await;
    hosts[2].restart(&mut nodes[2]).await;
    nodes[2].caught_up(deadline()).await.unwrap();
    nodes.iter().for_each(Node::abort);

    // The follower gets the recorded transfer twice at once, and then again after installing it.
    (hosts[2].disk, hosts[2].engine) = (before, Arc::default());
    let node = hosts[2].start("c").await;
    let revision = || node.status().store.revision;
    let frames = network.transfer_frames.lock().unwrap().clone();
    let transfer = async |count: usize| {
        let (mut near, far) = Duplex::pair();
        node.accept(&frames[0].0, far).unwrap();
        let sending = async {
            for (_hello, frame) in &frames[..count] {
                // The second transfer is redundant once the first has been installed.
                let _closed = near.tx.send(frame.clone()).await;
            }
        };
        let receiving = async { while near.rx.recv().await.is_some() {} };
        tokio::join!(sending, receiving);
        revision()
    };
    let old = revision();
    network.executors.pause("snapshot");
    let stepping = async {
        for _ in 0..100 + frames.len() {
            sleep(Duration::from_millis(10)).await;
            network.executors.step("snapshot");
        }
    };
    let (first, second, ()) =
        tokio::join!(transfer(frames.len()), transfer(frames.len()), stepping);
    assert!(first > old && second == first, "{old} {first} {second}");
    timeout(Duration::from_secs(1), transfer(1)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn redundant_snapshot_is_acknowledged_only_once_the_log_is_synced() {
    let (hosts, nodes) = loaded(3).await;
    let network = &hosts[0].network;
    nodes[2].stop(deadline()).await;
    for round in 0..KEYS / 10 {
        update(&nodes[0], round).await;
    }
    // A new member's transfer covers entries that the follower then gets from the log.
    let _joined = join(network, &nodes[0], 3).await;
    let (mut hello, announcement) = network.transfer_frames.lock().unwrap()[0].clone();
    let node = hosts[2].start("c").await;
    network.executors.pause("log");
    until(|| node.status().store.revision == nodes[0].status().store.revision).await;
    hello.to = node.status().node;
    let (mut near, far) = Duplex::pair();
    node.accept(&hello, far).unwrap();
    near.tx.send(announcement).await.unwrap();
    let mut end = Box::pin(async { while near.rx.recv().await.is_some() {} });
    assert!(timeout(Duration::from_secs(1), &mut end).await.is_err());
    network.executors.resume("log");
    timeout(Duration::from_secs(1), end).await.unwrap();
}
