//! Safety under faults: acknowledged writes are never lost, and nodes never return unconfirmed
//! results.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::support::*;

/// Sends `count` writes. Returns the acknowledged pairs.
async fn load(world: &World, writer: usize, count: usize) -> BTreeMap<Bytes, Bytes> {
    let mut acknowledged = BTreeMap::new();
    for n in 0..count {
        let running = world.running();
        let node = &running[(writer + n) % running.len()];
        let key = format!("w{writer}-{n}");
        let value = format!("v{n}");
        let deadline = Instant::now() + Duration::from_secs(5);
        if write_by(node, &key, &value, deadline).await.is_ok() {
            acknowledged.insert(Bytes::from(key), Bytes::from(value));
        }
    }
    acknowledged
}

#[test]
fn acknowledged_writes_survive_leader_power_loss() {
    for seed in 10..16 {
        run(seed, async |world| {
            world.cluster(3).await;
            let mut acknowledged = BTreeMap::new();
            for round in 0..3 {
                acknowledged.extend(load(&world, 2 * round, 20).await);
                let leader = world.wait_leader().await;
                // Have a write in flight when the power fails.
                let node = world.node(leader).unwrap();
                let in_flight = tokio::spawn(async move {
                    let deadline = Instant::now() + Duration::from_secs(1);
                    write_by(&node, &format!("late{round}"), "x", deadline).await
                });
                sleep(Duration::from_micros(world.random() % 3000)).await;
                world.crash(leader).await;
                let late = in_flight.await.unwrap();
                world.wait_leader().await;
                let more = load(&world, 2 * round + 1, 20).await;
                assert!(!more.is_empty(), "the majority must make progress");
                acknowledged.extend(more);
                if late.is_ok() {
                    acknowledged.insert(format!("late{round}").into(), "x".into());
                }
                world.start(leader).await;
                world.settle().await;
                world.check(&acknowledged).await;
            }
        });
    }
}

#[test]
fn acknowledged_writes_survive_cluster_power_loss() {
    for seed in 20..24 {
        run(seed, async |world| {
            world.cluster(3).await;
            let mut acknowledged = BTreeMap::new();
            for round in 0..3 {
                acknowledged.extend(load(&world, round, 30).await);
                crash_all(&world, 0..3).await;
                start_all(&world, 0..3).await;
                world.wait_leader().await;
                world.settle().await;
                world.check(&acknowledged).await;
            }
        });
    }
}

#[test]
fn acknowledged_writes_survive_broken_connections() {
    run(30, async |world| {
        world.cluster(3).await;
        world.net.break_connections(20_000);
        let (one, two) = futures::future::join(load(&world, 0, 100), load(&world, 1, 100)).await;
        world.net.break_connections(0);
        assert!(one.len() + two.len() > 100, "most writes must succeed");
        world.settle().await;
        world.check(&one).await;
        world.check(&two).await;
    });
}

#[test]
fn minority_rejects_writes_with_no_quorum() {
    for isolate_leader in [true, false] {
        run(31, async |world| {
            let nodes = world.cluster(3).await;
            let leader = world.wait_leader().await;
            let isolated = (leader + usize::from(!isolate_leader)) % 3;
            isolate(&world, isolated);
            wait_for("the node reports no quorum", || {
                !nodes[isolated].status().leader_state.quorum
            })
            .await;
            let deadline = Instant::now() + Duration::from_secs(2);
            let result = write_by(&nodes[isolated], "k", "lost", deadline).await;
            assert_eq!(result, Err(NodeError::NoQuorum));
            assert!(Instant::now() <= deadline + Duration::from_millis(100));
            let read = read(
                &nodes[isolated],
                Consistency::Linearizable,
                Duration::from_secs(1),
            );
            assert!(read.await.is_err());
            // The majority makes progress, and the isolated node rejoins without an election.
            let majority = &nodes[(isolated + 1) % 3];
            write(majority, "k", "kept").await.unwrap();
            let term = majority.status().leader_state.term;
            world.net.heal();
            world.settle().await;
            assert_eq!(
                majority.status().leader_state.term,
                term,
                "rejoining caused an election"
            );
            let expected =
                BTreeMap::from([(Bytes::from_static(b"k"), Bytes::from_static(b"kept"))]);
            world.check(&expected).await;
        });
    }
}

#[test]
fn follower_behind_purged_log_receives_snapshot() {
    run(32, async |world| {
        snapshot_early(&world);
        let nodes = world.cluster(3).await;
        let behind = (world.wait_leader().await + 1) % 3;
        world.crash(behind).await;
        let node = &nodes[(behind + 1) % 3];
        let expected = fill(node, 100, 2000).await;
        wait_purged(&world).await;
        let restarted = world.start(behind).await;
        world.settle().await;
        assert!(
            restarted.status().snapshot.is_some(),
            "no snapshot was installed"
        );
        world.check(&expected).await;
        // The installed snapshot survives a crash.
        world.crash(behind).await;
        world.start(behind).await;
        world.settle().await;
        world.check(&expected).await;
    });
}

#[test]
fn store_survives_process_kill() {
    run(33, async |world| {
        let node = world.bootstrap().await;
        fill(&node, 50, 1).await;
        sleep(TIMEOUT).await;
        world.kill(0).await;
        let node = world.start(0).await;
        world.wait_leader().await;
        assert_eq!(read_all(&node).await.len(), 50);
    });
}

#[test]
fn sync_failure_stops_only_the_affected_node() {
    use hstore_storage::disk::memory::{Fault, Operation};
    for (fault, code) in [
        (Fault::Broken, ErrorCode::DiskFailed),
        (Fault::Full, ErrorCode::DiskFull),
    ] {
        run(34, async |world| {
            let nodes = world.cluster(3).await;
            let leader = world.wait_leader().await;
            world.disk(leader).fail(Operation::Sync, 1, fault);
            let deadline = Instant::now() + Duration::from_secs(2);
            let result = write_by(&nodes[leader], "k", "v", deadline).await;
            let reason = wait_stopped(&nodes[leader]).await;
            assert_eq!(reason.code(), code);
            assert_ne!(
                result.err(),
                Some(NodeError::NoQuorum),
                "a replicated write may still be applied"
            );
            let after = read(&nodes[leader], Consistency::Serializable, TIMEOUT);
            assert_eq!(after.await.unwrap_err().code(), code, "reads must fail");
            world.crash(leader).await;
            // A write that a follower forwarded to the old leader would have an unknown outcome.
            let successor = world.wait_leader().await;
            write(&nodes[successor], "k", "w").await.unwrap();
            world.start(leader).await;
            world.settle().await;
        });
    }
}

#[test]
fn isolated_leader_never_serves_stale_read() {
    for seed in 50..60 {
        run(seed, async |world| {
            let nodes = world.cluster(3).await;
            write(&nodes[0], "k", "old").await.unwrap();
            let old = world.wait_leader().await;
            let followers = [(old + 1) % 3, (old + 2) % 3];
            // Restarted followers forget the leader's lease and can vote immediately.
            crash_all(&world, followers).await;
            isolate(&world, old);
            let mut majority = Vec::new();
            for host in followers {
                majority.push(world.start(host).await);
            }
            let writing = async {
                loop {
                    let deadline = Instant::now() + Duration::from_millis(300);
                    if write_by(&majority[0], "k", "new", deadline).await.is_ok() {
                        return;
                    }
                }
            };
            tokio::time::timeout(TIMEOUT, writing).await.unwrap();
            for _ in 0..100 {
                let timeout = Duration::from_millis(20);
                let result = read(&nodes[old], Consistency::Linearizable, timeout).await;
                assert!(result.is_err(), "seed {seed}: unconfirmed read: {result:?}");
            }
            world.net.heal();
            world.settle().await;
        });
    }
}

#[test]
fn retried_request_is_applied_once_across_leader_crash() {
    use hstore_core::command::RequestId;
    use hstore_core::outcome::Outcome;
    for seed in 60..68 {
        run(seed, async |world| {
            let nodes = world.cluster(3).await;
            let leader = world.wait_leader().await;
            let follower = nodes[(leader + 1) % 3].clone();
            let start_index = follower.status().applied.unwrap().index;
            let requests: Vec<_> = (1..=20)
                .map(|sequence| {
                    let follower = follower.clone();
                    tokio::spawn(async move {
                        let request = RequestId {
                            client: 9,
                            sequence,
                            acknowledged_below: 1,
                            start_index,
                        };
                        let proposal = put(&format!("k{sequence}"), "v", Some(request));
                        follower.submit(proposal, soon()).await
                    })
                })
                .collect();
            sleep(Duration::from_micros(world.random() % 8000)).await;
            world.crash(leader).await;
            for request in requests {
                // With a request ID, the node retries until it knows the outcome.
                let (_header, Outcome { result, .. }) = request.await.unwrap().unwrap();
                assert!(result.is_ok(), "{result:?}");
            }
            let read = read(&follower, Consistency::Linearizable, TIMEOUT);
            let records = read.await.unwrap().1;
            assert_eq!(records.len(), 20);
            for record in records {
                assert_eq!(record.meta.version, 1, "seed {seed}: {:?}", record.key);
            }
        });
    }
}

#[test]
fn paused_process_fires_no_timers_and_recovers() {
    for seed in 90..94 {
        run(seed, async |world| {
            let nodes = world.cluster(3).await;
            let leader = world.wait_leader().await;
            let host = (leader + usize::from(seed % 2 == 0)) % 3;
            let generation = world.generation(host);
            let mut state = nodes[host].leader_state();
            let before = state.borrow_and_update().clone();
            world.pause(host);
            // Ten election timeouts: a running leader would step down, and a follower would
            // campaign.
            sleep(Duration::from_secs(10)).await;
            assert!(!state.has_changed().unwrap(), "the paused node ran");
            assert_eq!(*state.borrow(), before);
            let others = world
                .running_hosts()
                .into_iter()
                .filter(|other| *other != host);
            for other in others {
                write(&nodes[other], "k", &other.to_string()).await.unwrap();
            }
            world.resume(host, generation);
            world.settle().await;
            write(&nodes[host], "k", "again").await.unwrap();
        });
    }
}
