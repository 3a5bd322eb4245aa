//! Leadership and requests while a disk is hung, slow or short of space.

use futures::future::join_all;
use hstore_core::id::Term;
use hstore_sim::report::Verdict;
use hstore_storage::disk::Disk as _;

use crate::progress::{cluster, serves};
use crate::support::*;

const HANDOVER_MAX: Duration = Duration::from_secs(2);
const PROMPT: Duration = Duration::from_millis(100);

fn slow_down(world: &World, host: usize, min_ms: u64, max_ms: u64) {
    let [min, max] = [min_ms, max_ms].map(Duration::from_millis);
    world.disk_latency(host).slow(min, max);
}

/// Writes for `duration`, and requires each write to succeed within `latency_max`.
async fn keep_writing(node: &Node, duration: Duration, latency_max: Duration) {
    let end = Instant::now() + duration;
    while Instant::now() < end {
        write_by(node, "k", "v", Instant::now() + latency_max)
            .await
            .unwrap();
        sleep(Duration::from_millis(5)).await;
    }
}

fn term(node: &Node) -> Term {
    node.status().leader_state.term
}

#[test]
fn leader_with_a_hung_or_slow_disk_hands_over_without_failing_a_write() {
    // About one seed in four has an uncommitted entry at the moment of the handover.
    let cases = [(3, None), (5, None), (3, Some(450)), (3, Some(900))];
    for (seed, (size, sync_ms)) in (0..).zip(cases.repeat(2)) {
        run(seed, async |world| {
            let nodes = cluster(&world, size).await;
            match sync_ms {
                Some(ms) => slow_down(&world, 0, ms, ms),
                None => world.disk_latency(0).stall(),
            }
            join_all(
                nodes
                    .iter()
                    .map(|node| keep_writing(node, HANDOVER_MAX, PROMPT)),
            )
            .await;
            assert!(matches!(world.leader(), Some(1..)), "{sync_ms:?}");
            assert_eq!(nodes[0].health_stats().disk_handovers, 1);
            let new_term = term(&nodes[1]);
            // The verdict outlasts the writes.
            sleep(Duration::from_secs(5)).await;
            assert!(
                nodes[0]
                    .disk_problem()
                    .unwrap()
                    .detail
                    .contains("WAL syncs")
            );
            assert!(
                nodes[1]
                    .transfer_leader(Some(world.id(0)), soon())
                    .await
                    .is_err()
            );

            world.disk_latency(0).fast();
            world.disk_latency(0).resume();
            wait_for("the disk is healthy", || nodes[0].disk_problem().is_none()).await;
            world.settle().await;
            assert_eq!(term(&nodes[0]), new_term);
            nodes[1]
                .transfer_leader(Some(world.id(0)), soon())
                .await
                .unwrap();
        });
    }
}

#[test]
fn requests_at_a_leader_whose_flush_hangs_do_not_wait_for_their_deadline() {
    run(1, async |world| {
        world.configure(|config| config.write_buffer_bytes_max = 1024);
        let nodes = world.cluster(3).await;
        sleep(HANDOVER_MAX).await;
        world.disk_latency(0).stall_executor("flush");
        fill(&nodes[0], 1, 2048).await;
        let started_at = Instant::now();
        let stuck = |node: usize| write(&nodes[node], "k", "v");
        let late_read = async {
            sleep(PROMPT).await;
            read(&nodes[0], Consistency::Linearizable, TIMEOUT).await
        };
        let (local, forwarded, read) = tokio::join!(stuck(0), stuck(1), late_read);
        assert_eq!(
            (local, forwarded.is_ok()),
            (Err(NodeError::OutcomeUnknown), true)
        );
        assert_eq!(read.unwrap_err().code(), ErrorCode::NoQuorum);
        assert!(started_at.elapsed() < 2 * HANDOVER_MAX);
        assert!(
            nodes[0]
                .disk_problem()
                .unwrap()
                .detail
                .contains("store flushes")
        );
        assert!(serves(&nodes[1], PROMPT).await);
    });
}

#[test]
fn hung_log_read_makes_the_disk_unhealthy() {
    run(1, async |world| {
        world.configure(|config| config.log_tail_bytes_max = 4096);
        let nodes = world.cluster(3).await;
        world.kill(2).await;
        fill(&nodes[0], 20, 1024).await;
        world.disk_latency(0).stall_executor("read");
        let lagging = world.start(2).await;
        assert_eq!(read_all(&lagging).await.len(), 20);
        assert!(
            nodes[0]
                .disk_problem()
                .unwrap()
                .detail
                .contains("WAL reads")
        );
    });
}

#[test]
fn leader_stays_unless_another_disk_is_clearly_better() {
    // The cluster size, the number of slow disks, and the range of their latency.
    for case @ (size, slow, min_ms, max_ms) in [
        (1, 1, 1500, 1500),
        (2, 1, 600, 600),
        (3, 1, 200, 200),
        (3, 3, 250, 550),
        (3, 3, 500, 500),
    ] {
        run(1, async |world| {
            let nodes = cluster(&world, size).await;
            let before = term(&nodes[0]);
            (0..slow).for_each(|host| slow_down(&world, host, min_ms, max_ms));
            let latency_max = if size > 2 * slow { PROMPT } else { TIMEOUT };
            let duration = if size > 2 * slow {
                HANDOVER_MAX
            } else {
                TIMEOUT
            };
            keep_writing(&nodes[0], duration, latency_max).await;
            assert_eq!(term(&nodes[0]), before, "{case:?}");
        });
    }
}

#[test]
fn cluster_of_unhealthy_disks_still_elects_a_leader() {
    run(1, async |world| {
        let nodes = cluster(&world, 3).await;
        (0..3).for_each(|host| slow_down(&world, host, 450, 450));
        keep_writing(&nodes[0], 2 * HANDOVER_MAX, TIMEOUT).await;
        assert!(nodes.iter().all(|node| node.disk_problem().is_some()));
        world.kill(0).await;
        write(&nodes[1], "k", "v").await.unwrap();
    });
}

#[test]
fn unhealthy_node_does_not_succeed_a_leader_that_stops_exits_or_freezes() {
    // The election timers are random, so their case runs several times.
    for seed in [0, 1, 3, 2, 6, 10, 14, 18] {
        run(seed, async |world| {
            let nodes = cluster(&world, 3).await;
            if seed % 4 == 2 {
                disable_adaptive_failover(&nodes);
            }
            // With equal logs, the last node has priority.
            slow_down(&world, 2, 450, 450);
            fill(&nodes[0], 1, 1).await;
            while nodes[2].disk_problem().is_none() {
                write(&nodes[0], "k", "v").await.unwrap();
                sleep(2 * PROMPT).await;
            }
            sleep(HANDOVER_MAX).await;
            match seed % 4 {
                0 => {
                    nodes[0].stop(soon()).await;
                    world.leave(0);
                }
                1 => world.kill(0).await,
                _ => world.crash(0).await,
            }
            wait_for("the healthy node leads", || {
                let role = nodes[2].status().leader_state.role;
                assert_eq!(role, hstore_node::Role::Follower, "seed {seed}");
                world.leader() == Some(1)
            })
            .await;
        });
    }
}

#[test]
fn leader_that_stepped_down_during_a_stall_campaigns_when_the_stall_ends() {
    run(1, async |world| {
        let nodes = cluster(&world, 2).await;
        // The entry stays on the leader, so the other voter cannot win an election.
        world.net.cut(&world.address(0), &[&world.address(1)]);
        assert!(!serves(&nodes[0], PROMPT).await);
        world.disk_latency(0).stall();
        sleep(Duration::from_secs(6)).await;
        assert_eq!(world.leader(), None);
        world.net.heal();
        sleep(HANDOVER_MAX).await;
        world.disk_latency(0).resume();
        sleep(2 * HANDOVER_MAX).await;
        assert_eq!(world.leader(), Some(0));
    });
}

#[test]
fn transfer_avoids_a_disk_that_hung_while_idle() {
    run(1, async |world| {
        let nodes = cluster(&world, 3).await;
        let before = term(&nodes[0]);
        world.disk_latency(2).stall();
        assert!(
            nodes[0]
                .transfer_leader(Some(world.id(2)), soon())
                .await
                .is_err()
        );
        assert_eq!(term(&nodes[0]), before);
        assert!(serves(&nodes[0], PROMPT).await);
    });
}

#[test]
fn hung_follower_costs_the_others_nothing_and_stops_taking_entries() {
    run(1, async |world| {
        let nodes = cluster(&world, 3).await;
        let before = term(&nodes[0]);
        world.disk_latency(2).stall();
        for step in 0..300 {
            assert!(
                serves(&nodes[step % 2], Duration::from_millis(25)).await,
                "{step}"
            );
            sleep(2 * PROMPT).await;
            if step > 50 {
                assert!(nodes[0].health_stats().linked_peers.contains(&world.id(2)));
            }
        }
        let status = nodes[2].status();
        assert!(
            status.last.unwrap().0 < 50 && !status.leader_state.quorum,
            "{status:?}"
        );
        let hello = hstore_node::Hello {
            cluster: status.cluster,
            from: world.id(0),
            incarnation: world.member(0).incarnation,
            to: status.node,
            class: hstore_node::Class::Append,
            membership: None,
        };
        assert!(
            nodes[2]
                .accept(&hello, hstore_node::Duplex::pair().0)
                .is_err()
        );
        world.disk_latency(2).resume();
        world.settle().await;
        assert_eq!(term(&nodes[0]), before);
    });
}

#[test]
fn partial_failures_scenario_passes() {
    let plan = (hstore_sim::scenario::find("partial-failures").unwrap().plan)(1);
    let (report, _trace) = hstore_sim::run::run_plan(1, &plan, false);
    assert_eq!(report.verdict, Verdict::Ok, "{:?}", report.reasons);
}

#[test]
fn short_disk_rejects_writes_only_while_a_partition_makes_the_quorum_need_it() {
    for (seed, (short, isolated)) in (0..).zip([(0, 0), (0, 1), (0, 2), (2, 0), (2, 1)]) {
        run(seed, async |world| {
            let nodes = world.cluster(3).await;
            let disk = world.disk(short);
            disk.set_capacity(Some(1 << 30));
            let used = (1 << 30) - disk.free_bytes(&data_dir()).unwrap();
            disk.set_capacity(Some(used + 100_000));
            sleep(2 * HANDOVER_MAX).await;
            assert!(nodes[short].disk_problem().is_some() && world.leader() != Some(short));

            isolate(&world, isolated);
            sleep(4 * HANDOVER_MAX).await;
            let node = &nodes[(isolated + 1) % 3];
            let refusal = propose(node, put("k", "v", None).command).await.err();
            assert_eq!(refusal, (short != isolated).then_some(Refusal::NoSpace));

            world.net.heal();
            wait_for("the alarm is cleared", || node.notices().alarms.is_empty()).await;
            keep_writing(node, PROMPT, TIMEOUT).await;
            world.settle().await;
        });
    }
}
