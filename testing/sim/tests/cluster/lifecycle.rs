//! Bootstrapping, reads and writes through every node, graceful stops and failover.

use std::collections::BTreeMap;

use bytes::Bytes;
use hstore_core::command::RequestId;
use hstore_core::id::LogIndex;
use hstore_node::{Role, StopReason};

use crate::support::*;

#[test]
fn single_node_bootstraps_and_accepts_writes() {
    run(1, async |world| {
        let node = world.bootstrap().await;
        let revision = write(&node, "a", "1").await.unwrap();
        assert_eq!(revision.0, 2);
        let pairs = read_all(&node).await;
        assert_eq!(pairs.get("a".as_bytes()), Some(&Bytes::from_static(b"1")));
        let status = node.status();
        assert_eq!(status.leader_state.role, Role::Leader);
        assert_eq!(status.leader_state.membership.members.len(), 1);
    });
}

#[test]
fn writes_through_every_node_converge() {
    run(2, async |world| {
        let nodes = world.cluster(3).await;
        let mut expected = BTreeMap::new();
        for round in 0..20 {
            for (host, node) in nodes.iter().enumerate() {
                let key = format!("k{round}-{host}");
                let value = format!("v{round}");
                write(node, &key, &value).await.unwrap();
                expected.insert(Bytes::from(key), Bytes::from(value));
            }
        }
        world.check(&expected).await;
        world.settle().await;
        let rows = nodes[1].cluster(soon()).await;
        assert_eq!(rows.len(), 3);
        assert!(rows.iter().all(|row| row.voter && row.answer.is_some()));
    });
}

#[test]
fn concurrent_writes_are_batched() {
    run(3, async |world| {
        let nodes = world.cluster(3).await;
        let follower = (world.wait_leader().await + 1) % 3;
        let before = nodes[follower].status().last.unwrap();
        let writes = (0..500).map(|n| {
            let node = nodes[follower].clone();
            async move { write(&node, &format!("k{n}"), "v").await.unwrap() }
        });
        let revisions = futures::future::join_all(writes).await;
        let distinct: std::collections::BTreeSet<_> = revisions.into_iter().collect();
        assert_eq!(distinct.len(), 500, "revisions must be distinct");
        world.settle().await;
        let entries = nodes[follower].status().last.unwrap().0 - before.0;
        assert!(entries < 50, "500 writes took {entries} entries");
    });
}

#[test]
fn read_sees_all_acknowledged_writes() {
    run(4, async |world| {
        let nodes = world.cluster(3).await;
        for round in 0..50 {
            let value = round.to_string();
            write(&nodes[round % 3], "k", &value).await.unwrap();
            for node in &nodes {
                let pairs = read_all(node).await;
                assert_eq!(pairs.get("k".as_bytes()), Some(&Bytes::from(value.clone())));
            }
        }
    });
}

#[test]
fn retry_through_another_node_is_applied_once() {
    run(5, async |world| {
        let nodes = world.cluster(3).await;
        let request = RequestId {
            client: 7,
            sequence: 1,
            acknowledged_below: 1,
            start_index: LogIndex(nodes[0].status().applied.unwrap().index.0),
        };
        let first = nodes[0].submit(put("k", "once", Some(request)), soon());
        let (_header, first) = first.await.unwrap();
        write(&nodes[1], "k", "later").await.unwrap();
        let again = nodes[2].submit(put("k", "once", Some(request)), soon());
        let (_header, again) = again.await.unwrap();
        assert_eq!(again.result, first.result);
        let pairs = read_all(&nodes[0]).await;
        assert_eq!(pairs[&b"k"[..]], "later", "the retry must not write");
    });
}

#[test]
fn leadership_transfers_to_requested_node() {
    run(6, async |world| {
        let nodes = world.cluster(3).await;
        let leader = world.wait_leader().await;
        let next = (leader + 1) % 3;
        let to = world.id(next);
        // Send the request to a node that is neither the old nor the new leader.
        let result = nodes[(leader + 2) % 3]
            .transfer_leader(Some(to), soon())
            .await;
        assert_eq!(result, Ok(to));
        write(&nodes[leader], "k", "v").await.unwrap();
        let unknown = nodes[leader].transfer_leader(Some(NodeId(99)), soon());
        assert!(unknown.await.is_err());
    });
}

#[test]
fn stopping_leader_does_not_wait_for_stopped_voters() {
    run(70, async |world| {
        world.cluster(3).await;
        // Stop one follower, then the leader, which must pick the other as its successor.
        let leader = world.wait_leader().await;
        for host in [(leader + 1) % 3, leader, (leader + 2) % 3] {
            assert_stops_quickly(&world, host).await;
        }
        start_all(&world, 0..3).await;
        // Stop both followers, then the leader, which has no successor.
        let leader = world.wait_leader().await;
        world.settle().await;
        for host in [(leader + 1) % 3, (leader + 2) % 3, leader] {
            assert_stops_quickly(&world, host).await;
        }
    });
}

/// Asserts that a write is acknowledged less than `millis` after `since`.
async fn assert_writable(node: &Node, since: Instant, millis: u64) {
    write(node, "k", "v").await.unwrap();
    let gap = since.elapsed();
    assert!(gap < Duration::from_millis(millis), "no write for {gap:?}");
}

/// Stops a node gracefully and asserts that this is faster than an election timeout.
async fn assert_stops_quickly(world: &World, host: usize) {
    let started_at = Instant::now();
    let node = world.node(host).unwrap();
    node.stop(started_at + Duration::from_secs(10)).await;
    let took = started_at.elapsed();
    assert!(took < Duration::from_millis(400), "{host} took {took:?}");
    world.kill_now(host);
}

#[test]
fn stopping_leader_transfers_leadership_and_restarts_intact() {
    run(7, async |world| {
        let nodes = world.cluster(3).await;
        let leader = world.wait_leader().await;
        write(&nodes[leader], "k", "v").await.unwrap();
        let started_at = Instant::now();
        nodes[leader].stop(soon()).await;
        assert_eq!(wait_stopped(&nodes[leader]).await, StopReason::Requested);
        let rejected = write(&nodes[leader], "k", "w").await;
        assert_eq!(rejected, Err(NodeError::ShuttingDown));
        let other = &nodes[(leader + 1) % 3];
        write(other, "k", "w").await.unwrap();
        assert!(
            started_at.elapsed() < Duration::from_millis(100),
            "the transfer must not wait for an election timeout or a heartbeat"
        );
        world.leave(leader);
        let restarted = world.start(leader).await;
        wait_for("the node caught up", || {
            let applied = restarted.status().applied;
            applied.is_some() && applied == other.status().applied
        })
        .await;
        world.settle().await;
    });
}

#[test]
fn serializable_read_needs_no_quorum() {
    run(8, async |world| {
        let nodes = world.cluster(3).await;
        write(&nodes[0], "k", "v").await.unwrap();
        world.settle().await;
        let leader = world.wait_leader().await;
        let alone = (leader + 1) % 3;
        crash_all(&world, (0..3).filter(|host| *host != alone)).await;
        let local = read(&nodes[alone], Consistency::Serializable, TIMEOUT).await;
        assert_eq!(local.unwrap().1.len(), 1);
        let rejected = read(&nodes[alone], Consistency::Linearizable, TIMEOUT / 10).await;
        let rejected = rejected.unwrap_err();
        assert!(matches!(rejected, NodeError::NoQuorum | NodeError::Timeout));
    });
}

#[test]
fn reconnects_to_down_peer_are_rate_limited() {
    run(9, async |world| {
        let nodes = world.cluster(3).await;
        let leader = world.wait_leader().await;
        let down = (leader + 1) % 3;
        world.crash(down).await;
        let address = world.address(down);
        let before = world.net.dials(&address);
        // Keep entries pending for the peer.
        for count in 0..100 {
            write(&nodes[leader], "k", &count.to_string())
                .await
                .unwrap();
            sleep(Duration::from_millis(100)).await;
        }
        let dials = world.net.dials(&address) - before;
        assert!(dials > 0, "the leader must keep reconnecting");
        // Heartbeats dial ten times per second, and appends retry five times per second.
        assert!(dials < 300, "{dials} dials in ten seconds");
    });
}

#[test]
fn killed_leader_is_replaced_immediately() {
    run(10, async |world| {
        let nodes = world.cluster(5).await;
        for _ in 0..2 {
            let leader = world.wait_leader().await;
            world.kill(leader).await;
            let started_at = Instant::now();
            let alive = world.running().pop().unwrap();
            assert_writable(&alive, started_at, 100).await;
        }
        drop(nodes);
    });
}

#[test]
fn restarted_cluster_skips_election_timeout() {
    run(14, async |world| {
        world.cluster(3).await;
        let leader = world.wait_leader().await;
        write(&world.running()[0], "k", "v").await.unwrap();
        (0..3).for_each(|host| world.kill_now(host));
        let started_at = Instant::now();
        start_all(&world, 0..3).await;
        assert_writable(&world.running()[0], started_at, 100).await;
        assert_eq!(world.wait_leader().await, leader);
    });
}

#[test]
fn restarted_leader_of_two_keeps_leadership() {
    run(15, async |world| {
        world.cluster(2).await;
        for _ in 0..3 {
            let leader = world.wait_leader().await;
            world.kill_now(leader);
            let started_at = Instant::now();
            world.start(leader).await;
            assert_writable(&world.running()[0], started_at, 100).await;
            assert_eq!(world.wait_leader().await, leader);
        }
    });
}

#[test]
fn failover_in_large_cluster_avoids_all_to_all_connections() {
    run(13, async |world| {
        let nodes = world.cluster(13).await;
        let leader = world.wait_leader().await;
        // The node with the lowest ID campaigns last, so few peers need to contact it.
        let last = usize::from(leader == 0);
        let address = world.addresses()[last].clone();
        let before = world.net.dials(&address);
        world.kill(leader).await;
        let started_at = Instant::now();
        assert_writable(&nodes[last], started_at, 300).await;
        let dials = world.net.dials(&address) - before;
        assert!(dials < 8, "{dials} of 11 peers dialed the same node");
    });
}

#[test]
fn one_broken_link_moves_leadership_once_to_the_third_node() {
    run(11, async |world| {
        let nodes = world.cluster(3).await;
        let leader = world.wait_leader().await;
        let term = nodes[leader].status().leader_state.term;
        let addresses = world.addresses();
        let follower = (leader + 1) % 3;
        world.net.refuse(&addresses[follower], &addresses[leader]);
        for count in 0..20 {
            let host = [leader, (leader + 2) % 3][count % 2];
            write(&nodes[host], "k", "v").await.unwrap();
            sleep(Duration::from_millis(200)).await;
        }
        world.net.heal();
        world.settle().await;
        for node in &nodes {
            let leader_state = node.status().leader_state;
            assert_eq!(leader_state.term.0, term.0 + 1);
            assert_eq!(leader_state.leader, Some(world.id((leader + 2) % 3)));
        }
    });
}
