//! Damaged segments get their records from other members.

use std::path::PathBuf;
use std::time::Duration;

use futures::future::join_all;
use hstore_core::auth::Principal;
use hstore_core::command::{Command, Delete, Proposal, Put};
use hstore_core::id::Revision;
use hstore_core::key::KeyRange;
use hstore_core::range::Range;
use hstore_node::{Consistency, Delivery, Halt, Node, StopReason, WatchRequest};
use tokio::time::{sleep, timeout_at};

use super::repair::{compact, filled, hash, noise, propose, put, summary};
use super::{Host, deadline, until};

pub(super) const SEGMENTS: &str = "snapshots/segments";

/// Flips a bit in the value of a key that `filled` wrote, and returns the file.
pub(super) fn damage(host: &Host, key: u64) -> PathBuf {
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
async fn damaged_value_fails_only_its_reads_until_it_is_repaired() {
    let (hosts, nodes) = with_damaged_follower().await;
    let node = &nodes[2];
    let consistency = Consistency::Linearizable;
    hosts[2].network.executors.pause("compact");
    let range = Range::new(KeyRange::One("0".into()));
    let read = node.range(&Principal::Node, range, consistency, deadline());
    assert!(read.await.unwrap_err().code().is_retryable());
    assert!(is_readable(node, 10, consistency).await);
    put(node, 20, 1).await;
    hosts[2].network.executors.resume("compact");
    until(|| node.scrub_status().repairs == 1).await;
    assert!(is_readable(node, 0, consistency).await);
    assert_eq!(summary(&node.scrub_status()), "store");
}

#[tokio::test(start_paused = true)]
async fn watch_of_a_damaged_value_waits_without_holding_up_others() {
    let (hosts, nodes) = with_damaged_follower().await;
    hosts[2].network.executors.pause("compact");
    let mut stream = nodes[2].watch().unwrap();
    for key in ["0", "10"] {
        stream.create(WatchRequest {
            start: Revision(1),
            ..WatchRequest::new(KeyRange::One(key.into()))
        });
    }
    let mut next_key = async || loop {
        let delivery = timeout_at(deadline(), stream.next()).await.unwrap();
        if let Delivery::Events { events, .. } = delivery.unwrap() {
            return events[0].record.key.clone();
        }
    };
    assert_eq!(next_key().await, "10");
    hosts[2].network.executors.resume("compact");
    assert_eq!(next_key().await, "0");
}

fn take_all() -> Command {
    let keys = KeyRange::all();
    let prev_kv = true;
    Command::Delete(Delete { keys, prev_kv })
}

/// Returns a write that needs the value of key 0.
fn touch(node: &Node) -> Command {
    Command::Put(Put {
        ignore_value: true,
        ..noise(node, 0, 0)
    })
}

#[tokio::test(start_paused = true)]
async fn entry_that_needs_a_damaged_value_costs_the_id_only_if_no_peer_has_that_value() {
    for is_reclaimed in [false, true] {
        let (hosts, mut nodes) = with_damaged_follower().await;
        for n in 0..2 {
            // Without the entries, the follower would get a snapshot instead.
            nodes[n].stop(deadline()).await;
            nodes[n] = hosts[n]
                .start_with(&hosts[n].name, |it| it.log_keep_entries_max = 1000)
                .await;
        }
        nodes[0]
            .transfer_leader(Some(nodes[0].status().node), deadline())
            .await
            .unwrap();
        propose(&nodes[0], touch(&nodes[0])).await;
        assert_stops_for_damage(&nodes[2]).await;
        if is_reclaimed {
            put(&nodes[0], 20, 1).await;
            compact(&nodes[0]).await;
            let revision = nodes[0].status().store.revision;
            sleep(Duration::from_secs(1)).await;
            for peer in &nodes[..2] {
                peer.reclaimed(revision, deadline()).await.unwrap();
            }
        }
        hosts[2].heal(&mut nodes[2]).await;
        assert_eq!(hash(&nodes[2]).await, hash(&nodes[0]).await);
        assert_eq!(nodes[2].replacements().0, u64::from(is_reclaimed));
    }
}

#[tokio::test(start_paused = true)]
async fn single_node_refuses_a_write_that_needs_a_damaged_value() {
    let (hosts, mut nodes) = filled(1).await;
    let host = &hosts[0];
    let node = &mut nodes[0];
    host.restart(node).await;
    damage(host, 0);
    // A range is checked only once the damage is known.
    for command in [touch(node), take_all()] {
        let proposal = Proposal::new(Principal::Node, command);
        let error = node.submit(proposal, deadline()).await.unwrap_err();
        assert!(
            error.to_string().contains("until it is repaired"),
            "{error}"
        );
        put(node, 20, 1).await;
        host.restart(node).await;
    }
    put(node, 0, 1).await;
    propose(node, touch(node)).await;
}

#[tokio::test(start_paused = true)]
async fn single_node_that_cannot_apply_an_entry_restarts_once_and_names_the_remedy() {
    let (hosts, mut nodes) = filled(1).await;
    let host = &hosts[0];
    let node = &mut nodes[0];
    host.restart(node).await;
    damage(host, 0);
    let proposal = Proposal::new(Principal::Node, take_all());
    assert!(node.submit(proposal, deadline()).await.is_err());
    assert_eq!(node.halted(), Some(Halt::Rebuilding));
    host.restart(node).await;
    assert_stops_for_damage(node).await;
    assert_eq!(node.halted(), None);
    assert!(node.failed().await.to_string().contains("recover"));
}

#[tokio::test(start_paused = true)]
async fn single_node_reports_a_lost_block_and_deletes_nothing() {
    let (hosts, mut nodes) = filled(1).await;
    let host = &hosts[0];
    let node = &mut nodes[0];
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
