//! Members that stay in contact, but lack a working link, memory or part of their log. The scenario
//! `progress` checks the rates of clients under such conditions.

use hstore_core::auth::{Access, AuthCommand};
use hstore_core::command::{Compact, Delete};
use hstore_sim::net::LinkSpec;
use hstore_storage::disk::{Disk, OpenMode, read_file};
use hstore_workload::auth;

use crate::support::*;

fn seconds(count: u64) -> Instant {
    Instant::now() + Duration::from_secs(count)
}

fn term(node: &Node) -> u64 {
    node.status().leader_state.term.0
}

/// Returns a cluster in which followers commit.
async fn distant_cluster(world: &World) -> Vec<Node> {
    let nodes = world.cluster(3).await;
    world.net.add_round_trip(Duration::from_millis(20));
    sleep(Duration::from_secs(3)).await;
    for _ in 0..3 {
        write(&nodes[1], "k", "v").await.unwrap();
    }
    nodes
}

#[test]
fn leader_that_nobody_can_replace_stays_and_serves_reads() {
    run(1, async |world| {
        let nodes = distant_cluster(&world).await;
        let before = term(&nodes[0]);
        world.kill(2).await;
        world
            .net
            .drop_large_frames(&world.address(0), &world.address(1));
        assert!(
            write_by(
                &nodes[1],
                "k",
                &"v".repeat(2_000),
                Instant::now() + Duration::from_millis(200)
            )
            .await
            .is_err()
        );
        // The first read has an index that includes the stalled entry.
        for node in &nodes[..2] {
            let (_revision, records) =
                read(node, Consistency::Linearizable, Duration::from_secs(3))
                    .await
                    .unwrap();
            assert_eq!(records[0].value, "v");
        }
        sleep(Duration::from_secs(10)).await;
        assert_eq!(term(&nodes[0]), before);
        assert_eq!(nodes[0].blocking_voters(), ["n1", "n2"]);
        assert!(nodes[..2].iter().all(|it| it.write_problem().is_some()));
        world.net.heal();
        write(&nodes[1], "k", "later").await.unwrap();
        wait_for("the report ends", || nodes[0].blocking_voters().is_empty()).await;
    });
}

#[test]
fn leader_stays_if_the_disks_of_a_majority_are_slow() {
    run(2, async |world| {
        let nodes = world.cluster(5).await;
        sleep(Duration::from_secs(3)).await;
        let before = term(&nodes[0]);
        let latency = Duration::from_millis(3_600);
        (2..5).for_each(|host| world.disk_latency(host).slow(latency, latency));
        for _ in 0..3 {
            write(&nodes[0], "k", "v").await.unwrap();
        }
        assert_eq!(term(&nodes[1]), before);
    });
}

#[test]
fn idle_cluster_names_a_link_that_loses_large_packets_and_avoids_it() {
    run(3, async |world| {
        let nodes = world.cluster(3).await;
        for to in [0, 2] {
            world
                .net
                .drop_large_frames(&world.address(1), &world.address(to));
        }
        wait_for("the links are reported", || {
            nodes[1].faulty_links().len() == 2
        })
        .await;
        let expected = ("n0".to_owned(), hstore_node::LinkFault::LargePackets);
        assert_eq!(nodes[1].faulty_links()[0], expected);
        assert_eq!(nodes[0].faulty_links(), []);
        let refused = nodes[0]
            .transfer_leader(Some(world.id(1)), seconds(3))
            .await;
        assert!(
            refused
                .unwrap_err()
                .to_string()
                .contains("cannot send entries")
        );
        world.kill(0).await;
        wait_for("a leader is elected", || world.leader().is_some()).await;
        assert_eq!(world.leader(), Some(2));
        world.net.heal();
        wait_for("the report ends", || nodes[1].faulty_links().is_empty()).await;
    });
}

#[test]
fn transfer_waits_for_a_lagging_voter_without_pausing_writes() {
    run(4, async |world| {
        let nodes = world.cluster(3).await;
        let leader = &nodes[0];
        let target = world.id(2);
        world.kill(2).await;
        fill(leader, 20, 50_000).await;
        let link = LinkSpec {
            bytes_per_second: 125_000,
            queue: Duration::from_millis(100),
            round_trip: Duration::from_millis(2),
            loss_percent: 0,
        };
        world.net.set_link(&world.address(2), link);
        world.start(2).await;
        sleep(Duration::from_secs(2)).await;
        let before = term(leader);
        let early = nodes[1]
            .transfer_leader(Some(target), seconds(3))
            .await
            .unwrap_err();
        assert_eq!(early.code(), ErrorCode::Timeout);
        assert!(early.to_string().contains("has not caught up"), "{early}");
        let writes = async {
            loop {
                let deadline = Instant::now() + Duration::from_millis(400);
                write_by(&nodes[1], "k", "v", deadline).await.unwrap();
                sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            moved = leader.transfer_leader(Some(target), soon()) => assert_eq!(moved, Ok(target)),
            () = writes => {}
        }
        assert_eq!(term(leader), before + 1);
    });
}

#[test]
fn failed_transfer_is_not_repeated() {
    run(5, async |world| {
        let nodes = world.cluster(3).await;
        sleep(Duration::from_secs(3)).await;
        let before = term(&nodes[0]);
        // The successor passes its examination, and then cannot save its vote in time.
        let sabotage = async {
            while term(&nodes[0]) == before
                && write_by(
                    &nodes[0],
                    "k",
                    "v",
                    Instant::now() + Duration::from_millis(30),
                )
                .await
                .is_ok()
            {}
            world.pause(2);
        };
        world
            .disk_latency(2)
            .slow(Duration::from_millis(200), Duration::from_millis(200));
        let (moved, ()) = tokio::join!(
            nodes[0].transfer_leader(Some(world.id(2)), soon()),
            sabotage
        );
        assert_eq!(moved.unwrap_err().code(), ErrorCode::CannotLead);
        write(&nodes[0], "k", "v").await.unwrap();
    });
}

async fn write_keys(node: &Node, count: u64) {
    for n in 0..count {
        let key = format!("{:016x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        write(node, &key, "v").await.unwrap();
    }
}

#[test]
fn small_voter_stops_following_and_returns_after_a_compaction() {
    run(6, async |world| {
        let nodes = world.cluster(3).await;
        world.kill(2).await;
        world.shrink_memory(2, 20_000);
        let small = world.start(2).await;
        write_keys(&nodes[0], 1_500).await;
        let status = nodes[0].status();
        assert_eq!(
            (status.store.compacted, status.alarms.len()),
            (Revision(0), 0)
        );
        assert!(small.is_short_of_memory() && small.check_lag().is_err());
        assert!(small.status().store.revision.0 < status.store.revision.0 * 3 / 4);
        execute(
            &nodes[0],
            Command::Delete(Delete {
                keys: KeyRange::all(),
                prev_kv: false,
            }),
        )
        .await;
        let revision = write(&nodes[0], "k", "v").await.unwrap();
        execute(&nodes[0], Command::Compact(Compact { revision })).await;
        wait_for("the member serves", || {
            !small.is_short_of_memory() && small.check_lag().is_ok()
        })
        .await;
        assert_eq!(read_all(&small).await.len(), 1);
        // The log would have led its index through the peak.
        assert!(small.snapshot_progress() > 0);
    });
}

#[test]
fn small_voter_that_was_absent_does_not_load_a_large_index() {
    run(6, async |world| {
        let nodes = world.cluster(3).await;
        world.kill(2).await;
        write_keys(&nodes[0], 1_500).await;
        world.shrink_memory(2, 20_000);
        // An index that fills a real member's memory also takes seconds to arrive.
        let link = LinkSpec {
            bytes_per_second: 30_000,
            queue: Duration::from_millis(100),
            round_trip: Duration::from_millis(2),
            loss_percent: 0,
        };
        world.net.set_link(&world.address(2), link);
        let small = world.start(2).await;
        sleep(Duration::from_secs(20)).await;
        assert!(small.check_lag().is_err());
        assert!(small.status().store.revision.0 < 500);
    });
}

/// Returns a cluster whose last voter has just restarted with an index of `percent` of its budget.
async fn cluster_with_small_voter(world: &World, percent: usize) -> Vec<Node> {
    let mut nodes = world.cluster(3).await;
    write_keys(&nodes[0], 1_000).await;
    // This leaves history that a compaction could drop.
    write_keys(&nodes[0], 100).await;
    sleep(Duration::from_secs(10)).await;
    // A loaded index is smaller than one that has grown.
    world.kill(2).await;
    let usage = world.start(2).await.usage();
    let index = usage
        .iter()
        .find(|it| it.limit.name == hstore_core::capacity::INDEX.name)
        .unwrap();
    world.kill(2).await;
    world.shrink_memory(2, index.used as usize * 100 / percent);
    nodes[2] = world.start(2).await;
    nodes
}

async fn assert_no_alarm(node: &Node) {
    let end = seconds(10);
    while Instant::now() < end {
        assert_eq!(node.status().alarms.len(), 0);
        sleep(Duration::from_millis(5)).await;
    }
    write(node, "k", "v").await.unwrap();
}

#[test]
fn small_voter_raises_no_alarm_at_its_start_or_for_a_link_that_the_quorum_does_not_need() {
    run(6, async |world| {
        let nodes = cluster_with_small_voter(&world, 135).await;
        assert_no_alarm(&nodes[0]).await;
        assert!(nodes[2].is_short_of_memory());
        world.net.cut(&world.address(2), &[&world.address(1)]);
        assert_no_alarm(&nodes[0]).await;
        assert!(nodes[2].check_lag().is_ok());
    });
}

#[test]
fn small_voter_keeps_the_history_while_a_larger_one_is_replaced() {
    run(6, async |world| {
        let nodes = cluster_with_small_voter(&world, 108).await;
        assert_no_alarm(&nodes[0]).await;
        world.kill(1).await;
        nodes[0]
            .remove_member(world.id(1), seconds(10))
            .await
            .unwrap();
        assert_no_alarm(&nodes[0]).await;
        assert!(nodes[2].is_short_of_memory());
        assert_eq!(nodes[0].status().store.compacted, Revision(0));
    });
}

#[test]
fn follower_reports_that_its_writes_do_not_pass_its_link() {
    run(2, async |world| {
        let nodes = world.cluster(3).await;
        world
            .net
            .drop_large_frames(&world.address(1), &world.address(0));
        wait_for("the link is faulty", || !nodes[1].faulty_links().is_empty()).await;
        let value = "v".repeat(2_000);
        assert!(write_by(&nodes[1], "k", &value, seconds(3)).await.is_err());
        assert!(nodes[1].write_problem().is_some());
        assert_eq!(
            (nodes[0].write_problem(), nodes[2].write_problem()),
            (None, None)
        );
    });
}

#[test]
fn leader_enforces_a_permission_as_soon_as_a_follower_has_acknowledged_it() {
    run(7, async |world| {
        let nodes = distant_cluster(&world).await;
        enable_auth(&nodes[1], KeyRange::One("a".into()), Access::Read).await;
        let late = Duration::from_millis(100);
        world
            .net
            .set_latency(world.address(1), world.address(0), late);
        world.disk_latency(2).stall();
        sleep(Duration::from_millis(500)).await;
        let commits = nodes[1].health_stats().follower_commits;
        let grant: AuthCommand = auth::grant("r", KeyRange::all(), Access::Read);
        execute(&nodes[1], Command::Auth(grant)).await;
        assert!(nodes[1].health_stats().follower_commits > commits);
        assert_eq!(nodes[0].auth().revision(), nodes[1].auth().revision());
    });
}

#[test]
fn founder_whose_log_has_lost_the_joins_does_not_continue_alone() {
    run(8, async |world| {
        let founder = world.bootstrap().await;
        write(&founder, "k", "old").await.unwrap();
        let old = world.disk(0).copy();
        let dir = data_dir().join("wal");
        let hosts = [world.add_host(), world.add_host()];
        for host in hosts {
            world.join(host, &founder).await;
        }
        write(&founder, "k", "new").await.unwrap();
        world.kill(0).await;
        for name in old.list(&dir).unwrap() {
            let bytes = read_file(&old, &dir.join(&name), u64::MAX).unwrap();
            let file = world
                .disk(0)
                .open(&dir.join(name), OpenMode::Create)
                .unwrap();
            file.write_at(0, &bytes).unwrap();
        }
        isolate(&world, 0);
        let founder = world.start(0).await;
        assert!(founder.pending_replacement().is_some());
        assert!(write_by(&founder, "k", "lost", seconds(3)).await.is_err());
    });
}
