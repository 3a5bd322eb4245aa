//! A node that runs short of disk space reclaims it, and stops neither itself nor a majority.

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use hstore_core::alarm::{Alarm, AlarmChange, AlarmKind};
use hstore_core::auth::Principal;
use hstore_core::command::{Command, Delete, Proposal};
use hstore_core::error::ErrorCode;
use hstore_core::key::KeyRange;
use hstore_core::outcome::Refusal;
use hstore_core::settings::{ChangeSettings, NodeType, SettingChange, SettingValue};
use hstore_node::{Consistency, Node, RepairConfig};
use hstore_storage::disk::Disk as _;
use tokio::time::sleep;

use super::repair::{SEGMENT_BYTES, compact, hash, noise, propose, put};
use super::segments::{SEGMENTS, is_readable};
use super::{DATA, Host, cluster_on, deadline, small_segments, until};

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
        let keys = KeyRange::One(key.to_string().into());
        let prev_kv = false;
        propose(node, Command::Delete(Delete { keys, prev_kv })).await;
    }
    compact(node).await;
}

#[tokio::test(start_paused = true)]
async fn full_disk_raises_the_alarm_until_keys_are_deleted() {
    for (voters, segments) in [(1, 5), (1, 12), (2, 12)] {
        let (_hosts, nodes) = with_small_disk(voters, segments).await;
        let leader = &nodes[0];
        let full = nodes.last().unwrap();
        let mut keys = 0;
        while is_accepted(leader, keys).await {
            keys += 1;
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
    let host = &hosts[0];
    let node = &nodes[0];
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
    let host = &hosts[0];
    let node = &nodes[0];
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

/// Returns a cluster with 2 MB of data.
async fn loaded(voters: u8) -> (Vec<Host>, Vec<Node>) {
    let (hosts, nodes) = with_small_disk(voters, 1000).await;
    write(&nodes[0], 0..200).await;
    compact(&nodes[0]).await;
    until(|| hosts.iter().all(|it| it.bytes("wal") == SEGMENT_BYTES)).await;
    (hosts, nodes)
}

async fn write(node: &Node, keys: std::ops::Range<u64>) {
    for key in keys {
        put(node, key, VALUE_BYTES).await;
        sleep(Duration::from_millis(20)).await;
    }
}

/// Takes all free space but `bytes`, as another program would.
fn leave_free(host: &Host, bytes: u64) {
    host.disk.set_capacity(Some(1 << 30));
    let used = (1 << 30) - host.disk.free_bytes(Path::new(DATA)).unwrap();
    host.disk.set_capacity(Some(used + bytes));
}

async fn until_problem(node: &Node, text: &str) {
    until(|| {
        node.disk_problem()
            .is_some_and(|it| it.detail.contains(text))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn short_leader_hands_over_drops_out_and_returns() {
    let (hosts, nodes) = loaded(3).await;
    leave_free(&hosts[0], 3 * SEGMENT_BYTES);
    until(|| nodes[0].health_stats().disk_handovers == 1).await;
    write(&nodes[1], 200..400).await;
    until_problem(&nodes[0], "free space for").await;
    sleep(Duration::from_secs(20)).await;
    assert!(!is_readable(&nodes[0], 0, Consistency::Linearizable).await);
    assert_eq!(nodes[0].end_reason()(), None);
    hosts[0].disk.set_capacity(None);
    until(|| nodes[0].disk_problem().is_none()).await;
    assert_eq!(hash(&nodes[0]).await, hash(&nodes[1]).await);
}

#[tokio::test(start_paused = true)]
async fn keys_can_be_deleted_while_no_majority_has_room() {
    for short in [1, 3] {
        let (hosts, nodes) = loaded(3).await;
        for host in &hosts[..short] {
            leave_free(host, 3 * SEGMENT_BYTES);
        }
        sleep(Duration::from_secs(3)).await;
        if short == 1 {
            nodes[2].abort();
        }
        until(|| nodes[1].notices().alarms.len() == short).await;
        until(|| nodes[0].disk_problem().is_none()).await;
        assert!(!is_accepted(&nodes[1], 0).await);
        delete(&nodes[0], 0..150).await;
        until(|| nodes[1].notices().alarms.is_empty()).await;
        write(&nodes[0], 0..20).await;
    }
}

#[tokio::test(start_paused = true)]
async fn alarm_from_an_earlier_release_is_cleared_if_a_majority_has_room() {
    let (hosts, nodes) = loaded(3).await;
    leave_free(&hosts[2], 3 * SEGMENT_BYTES);
    until_problem(&nodes[2], "free space").await;
    let alarm = Alarm {
        kind: AlarmKind::NoSpace,
        node: nodes[2].status().node,
        automatic: true,
    };
    // The second time, the member is down.
    for _ in 0..2 {
        propose(&nodes[0], Command::Alarm(AlarmChange::Raise(alarm))).await;
        until(|| nodes[0].notices().alarms.is_empty()).await;
        nodes[2].abort();
        sleep(Duration::from_secs(2)).await;
    }
}

/// Returns a cluster whose last node is stopped and needs a snapshot.
async fn with_outdated_member(free_bytes: u64) -> (Vec<Host>, Vec<Node>) {
    let (hosts, nodes) = loaded(3).await;
    nodes[2].stop(deadline()).await;
    write(&nodes[0], 0..100).await;
    compact(&nodes[0]).await;
    nodes[0].defragment_and_wait(deadline()).await.unwrap();
    sleep(Duration::from_secs(3)).await;
    leave_free(&hosts[2], free_bytes);
    (hosts, nodes)
}

async fn assert_last_member_is_replaced(hosts: &[Host], nodes: &mut [Node]) {
    let old = nodes[2].status().node;
    until(|| nodes[2].halted().is_some()).await;
    hosts[2].restart(&mut nodes[2]).await;
    until(|| {
        assert_eq!(nodes[0].notices().alarms, []);
        !nodes[0].roster().membership.members.contains_key(&old)
    })
    .await;
    assert_eq!(hash(&nodes[2]).await, hash(&nodes[0]).await);
}

#[tokio::test(start_paused = true)]
async fn member_gives_up_its_data_for_a_snapshot_only_with_a_majority() {
    let (hosts, mut nodes) = with_outdated_member(6 * SEGMENT_BYTES).await;
    hosts[2].restart(&mut nodes[2]).await;
    until_problem(&nodes[2], "for a snapshot").await;
    assert_eq!(nodes[2].snapshot_progress(), 0);
    put(&nodes[0], 0, 1).await;
    nodes[1].stop(deadline()).await;
    sleep(Duration::from_secs(30)).await;
    assert!(nodes[2].halted().is_none() && hosts[2].bytes(SEGMENTS) > 2_000_000);
    hosts[1].restart(&mut nodes[1]).await;
    assert_last_member_is_replaced(&hosts, &mut nodes).await;
}

#[tokio::test(start_paused = true)]
async fn full_member_catches_up_once_deletes_make_the_data_fit() {
    let (hosts, mut nodes) = loaded(3).await;
    leave_free(&hosts[2], SEGMENT_BYTES / 8);
    until_problem(&nodes[2], "free space").await;
    write(&nodes[0], 200..203).await;
    until_problem(&nodes[2], "entries").await;
    delete(&nodes[0], 0..150).await;
    assert_last_member_is_replaced(&hosts, &mut nodes).await;
}

#[tokio::test(start_paused = true)]
async fn transfer_into_the_reserve_does_not_make_a_member_short() {
    let (hosts, mut nodes) = with_outdated_member(10 * SEGMENT_BYTES).await;
    // The old segments stay for a while.
    hosts[2].network.executors.pause("compact");
    hosts[2].restart(&mut nodes[2]).await;
    until(|| nodes[2].snapshot_progress() > 2_000_000).await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(nodes[2].disk_problem(), None);
}

#[tokio::test(start_paused = true)]
async fn defragmentation_reports_its_result() {
    let (hosts, nodes) = loaded(1).await;
    let host = &hosts[0];
    let node = &nodes[0];
    delete(node, (0..200).step_by(5)).await;
    sleep(Duration::from_secs(10)).await;
    leave_free(host, 20_000);
    let error = node.defragment_and_wait(deadline()).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::NoSpace);
    host.disk.set_capacity(None);
    node.defragment_and_wait(deadline()).await.unwrap();
    let store = node.status().store;
    assert!(store.logical_bytes < 1_700_000);
}

#[tokio::test(start_paused = true)]
async fn spare_with_room_replaces_a_dead_voter_before_an_older_one_without() {
    let (hosts, nodes) = with_small_disk(5, 1000).await;
    let leader = &nodes[0];
    let [short, roomy] = [3, 4].map(|n| nodes[n].status().node);
    let is_voter = |node| leader.status().leader_state.membership.is_voter(node);
    for node in [short, roomy] {
        let changes = vec![SettingChange::set(
            Some(node),
            SettingValue::Type(NodeType::Learner),
        )];
        let command = ChangeSettings {
            expected: None,
            changes,
        };
        leader
            .change_settings(&Principal::Node, command, deadline())
            .await
            .unwrap();
        until(|| !is_voter(node)).await;
    }
    for bytes in (0..3 * SEGMENT_BYTES).rev().step_by(16 << 10) {
        if !leader.is_short_of_space(short) {
            hosts[3].disk.set_capacity(Some(bytes));
            sleep(Duration::from_secs(1)).await;
        }
    }
    let config = RepairConfig {
        replace_voter_after: Some(Duration::from_secs(1)),
        ..RepairConfig::default()
    };
    leader.configure_self_repair(config);
    nodes[2].abort();
    until(|| is_voter(short) || is_voter(roomy)).await;
    assert!(is_voter(roomy));
}
