//! A replica never becomes a voter by itself, and never holds up the voters.

use std::sync::atomic::Ordering;
use std::time::Duration;

use hstore_core::command::Command;
use hstore_core::error::ErrorCode;
use hstore_core::settings::{ChangeSettings, SettingChange, SettingValue};
use hstore_node::{Node, NodeConfig};
use tokio::time::{sleep, timeout};

use super::repair::{compact, configure, hash, propose, put, voters};
use super::segments::SEGMENTS;
use super::transfers::{DATA_BYTES, KEYS, flood, loaded, update};
use super::{Host, deadline, join_with, until};

fn as_replica(config: &mut NodeConfig) {
    config.is_replica = true;
    config.serves_as_learner = true;
}

/// Returns three voters, of which the second leads, and a stopped replica that needs a snapshot.
async fn with_outdated_replica() -> (Vec<Host>, Vec<Node>, Host) {
    let (hosts, nodes) = loaded(3).await;
    let (host, replica) = join_with(&hosts[0].network, &nodes[0], 3, as_replica).await;
    replica.stop(deadline()).await;
    for round in 0..2 * KEYS {
        update(&nodes[0], round).await;
    }
    // The new leader does not know that the replica has had a copy.
    let second = Some(nodes[1].status().node);
    nodes[0].transfer_leader(second, deadline()).await.unwrap();
    (hosts, nodes, host)
}

#[tokio::test(start_paused = true)]
async fn replica_is_promoted_only_on_request() {
    let (hosts, nodes) = loaded(3).await;
    let before = voters(&nodes[0]);
    let (_host, replica) = join_with(&hosts[0].network, &nodes[0], 3, as_replica).await;
    assert_eq!(voters(&nodes[0]), before);
    nodes[0].start_self_repair().await;
    configure(&nodes, |it| {
        it.replace_voter_after = Some(Duration::from_secs(5));
    });
    nodes[2].abort();
    sleep(Duration::from_secs(30)).await;
    assert_eq!(voters(&nodes[0]), before);
    let id = replica.status().node;
    nodes[0].promote_member(id, deadline()).await.unwrap();
    assert!(voters(&nodes[0]).contains(&id));
}

#[tokio::test(start_paused = true)]
async fn second_copy_does_not_pace_writes() {
    let (_hosts, nodes, host) = with_outdated_replica().await;
    let replica = host.start_with("d", as_replica).await;
    until(|| replica.snapshot_progress() > 0).await;
    let ((), bytes) = flood(&nodes[1], sleep(Duration::from_secs(1))).await;
    assert!(bytes > DATA_BYTES, "{bytes}");
}

#[tokio::test(start_paused = true)]
async fn replica_that_is_catching_up_refuses_clients() {
    let (hosts, nodes, host) = with_outdated_replica().await;
    hosts[0]
        .network
        .transfer_slowdown
        .store(3, Ordering::Relaxed);
    let replica = host.start_with("d", as_replica).await;
    until(|| replica.check_lag().is_err()).await;
    assert!(replica.status().leader_state.quorum);
    until(|| replica.check_lag().is_ok()).await;
    assert_eq!(
        replica.status().store.revision,
        nodes[1].status().store.revision
    );

    let mut stream_ends = Box::pin(replica.fell_behind());
    nodes[1].abort();
    timeout(Duration::from_secs(20), &mut stream_ends)
        .await
        .expect_err("an election ends no stream");
    nodes[0].abort();
    let error = timeout(Duration::from_secs(10), stream_ends).await.unwrap();
    assert_eq!(error.code(), ErrorCode::NotForLearners);
    nodes[2].check_lag().unwrap();
}

#[tokio::test(start_paused = true)]
async fn slow_copy_retains_no_more_than_the_quota() {
    // A sender reads 4 MiB ahead, so only larger data is retained for it.
    const VALUE_BYTES: u64 = 200_000;
    let (hosts, nodes) = loaded(1).await;
    let network = &hosts[0].network;
    let leader = &nodes[0];
    let (host, replica) = join_with(network, leader, 1, as_replica).await;
    replica.stop(deadline()).await;
    let quota = KEYS * VALUE_BYTES * 3 / 2;
    let value = SettingValue::QuotaBytes(Some(quota));
    let expected = None;
    let changes = vec![SettingChange::set(None, value)];
    let command = Command::ChangeSettings(ChangeSettings { expected, changes });
    propose(leader, command).await;
    let rewrite = async || {
        for key in (0..KEYS).rev() {
            put(leader, key, VALUE_BYTES as usize).await;
            compact(leader).await;
            sleep(Duration::from_millis(200)).await;
            assert!(hosts[0].bytes(SEGMENTS) < quota, "at {key}");
        }
    };
    rewrite().await;
    network.transfer_slowdown.store(10, Ordering::Relaxed);
    let replica = host.start_with("b", as_replica).await;
    until(|| replica.snapshot_progress() > 0).await;
    rewrite().await;
    network.transfer_slowdown.store(0, Ordering::Relaxed);
    sleep(Duration::from_mins(1)).await;
    assert_eq!(hash(&replica).await, hash(leader).await);
}

#[tokio::test(start_paused = true)]
async fn replica_over_its_quota_raises_no_alarm() {
    let (hosts, nodes) = loaded(1).await;
    let small = |config: &mut NodeConfig| {
        as_replica(config);
        config.quota_bytes = Some(DATA_BYTES / 2);
    };
    let _replica = join_with(&hosts[0].network, &nodes[0], 1, small).await;
    sleep(Duration::from_secs(10)).await;
    assert_eq!(nodes[0].notices().alarms, []);
}
