//! Progress and truthful status while a network fault is still in place.

use bytes::Bytes;
use futures::future::join_all;
use hstore_core::settings::{SettingChange, SettingValue};
use hstore_node::{Class, Duplex, Hello, Role};
use hstore_sim::net::Rule;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::timeout;

use crate::support::*;

/// A connected majority serves requests again within this time.
const RECOVERY_MAX: Duration = Duration::from_secs(2);

/// How long a client waits before it retries.
const ATTEMPT: Duration = Duration::from_millis(150);

/// How a directed link fails.
#[derive(Clone, Copy, Debug)]
enum Fault {
    DropPackets,
    BlockConnections,
}

/// Starts a cluster and lets it measure its delays. Node 0 leads.
pub(crate) async fn cluster(world: &World, size: usize) -> Vec<Node> {
    let nodes = world.cluster(size).await;
    sleep(Duration::from_millis(2000 + world.random() % 200)).await;
    assert_eq!(world.wait_leader().await, 0);
    nodes
}

/// Returns whether a write and a linearizable read succeed.
pub(crate) async fn serves(node: &Node, timeout: Duration) -> bool {
    let write = write_by(node, "k", "v", Instant::now() + timeout);
    let read = read(node, Consistency::Linearizable, timeout);
    tokio::try_join!(write, read).is_ok()
}

fn links(size: usize) -> impl Iterator<Item = (usize, usize)> {
    let pairs = (0..size).flat_map(move |from| (0..size).map(move |to| (from, to)));
    pairs.filter(|(from, to)| from != to)
}

/// Returns whether a node is part of any majority with no cut between its members.
fn in_connected_majority(size: usize, cuts: &[(usize, usize)], node: usize) -> bool {
    (0..1_u32 << size).any(|set| {
        let has = |host: usize| set >> host & 1 == 1;
        let is_cut = cuts.iter().any(|(from, to)| has(*from) && has(*to));
        has(node) && set.count_ones() as usize > size / 2 && !is_cut
    })
}

fn check_partition(seed: u64, size: usize, fault: Fault, cuts: &[(usize, usize)]) {
    let case = format!("seed {seed}, {fault:?} on {cuts:?}");
    run(seed, async |world| {
        let nodes = cluster(&world, size).await;
        for (from, to) in cuts {
            let from = world.address(*from);
            let to = world.address(*to);
            match fault {
                Fault::DropPackets => drop(world.net.add_rule(Rule::Cut { from, to })),
                Fault::BlockConnections => world.net.block_connections(&from, &to),
            }
        }
        let deadline = Instant::now() + RECOVERY_MAX;
        let client = async |host: usize| {
            let must_serve = in_connected_majority(size, cuts, host);
            while Instant::now() < deadline + RECOVERY_MAX {
                let (served, ()) = tokio::join!(serves(&nodes[host], ATTEMPT), sleep(ATTEMPT));
                let is_late = must_serve && Instant::now() > deadline;
                assert!(served || !is_late, "{case}: node {host} makes no progress");
            }
        };
        join_all((0..size).map(client)).await;
        let mut leaders = 0;
        for (host, node) in nodes.iter().enumerate() {
            let served = serves(node, ATTEMPT).await;
            let status = node.status().leader_state;
            let reported = (status.quorum, status.leader.is_some());
            assert_eq!(reported, (served, served), "{case}: status of node {host}");
            leaders += usize::from(status.role == Role::Leader);
        }
        assert!(leaders <= 1, "{case}: {leaders} leaders");
    });
}

fn check_all_cuts_of_three(fault: Fault) {
    for set in 0..64 {
        let chosen = links(3).enumerate().filter(|(bit, _)| set >> bit & 1 == 1);
        let cuts: Vec<_> = chosen.map(|(_bit, link)| link).collect();
        check_partition(set, 3, fault, &cuts);
    }
}

/// `HSTORE_PARTITION_SAMPLES` raises the number of samples.
fn check_sampled_cuts_of_five(fault: Fault) {
    let samples = std::env::var("HSTORE_PARTITION_SAMPLES");
    for seed in 0..samples.map_or(16, |count| count.parse().unwrap()) {
        let mut rng = StdRng::seed_from_u64(seed);
        let share = rng.random_range(0.1..0.45);
        let cuts: Vec<_> = links(5).filter(|_| rng.random_bool(share)).collect();
        check_partition(seed, 5, fault, &cuts);
    }
}

#[test]
fn three_nodes_make_progress_when_any_links_drop_packets() {
    check_all_cuts_of_three(Fault::DropPackets);
}

#[test]
fn three_nodes_make_progress_when_connections_open_in_one_direction() {
    check_all_cuts_of_three(Fault::BlockConnections);
}

#[test]
fn five_nodes_make_progress_when_links_drop_packets() {
    check_sampled_cuts_of_five(Fault::DropPackets);
}

#[test]
fn five_nodes_make_progress_when_connections_open_in_one_direction() {
    check_sampled_cuts_of_five(Fault::BlockConnections);
}

#[test]
fn leader_without_quorum_releases_its_last_follower() {
    let cuts = [(0, 2), (0, 3), (4, 0), (4, 1), (4, 2), (4, 3)];
    check_partition(1, 5, Fault::DropPackets, &cuts);
}

#[test]
fn slow_links_serve_requests_and_elect_a_leader() {
    for (size, round_trip_ms) in [(3, 80), (3, 150), (3, 300), (5, 300)] {
        run(round_trip_ms, async |world| {
            let nodes = cluster(&world, size).await;
            world
                .net
                .add_round_trip(Duration::from_millis(round_trip_ms));
            let term = nodes[0].status().leader_state.term;
            for _ in 0..100 {
                sleep(Duration::from_millis(47)).await;
                assert!(nodes.iter().all(|node| node.status().leader_state.quorum));
            }
            let all_serve = async |timeout| {
                let running = world.running();
                let served = join_all(running.iter().map(|node| serves(node, timeout))).await;
                assert!(!served.contains(&false), "{round_trip_ms} ms: {served:?}");
            };
            for _ in 0..5 {
                all_serve(RECOVERY_MAX).await;
            }
            assert_eq!(nodes[0].status().leader_state.term, term);
            world.crash(0).await;
            sleep(RECOVERY_MAX).await;
            all_serve(2 * RECOVERY_MAX).await;
            for host in 0..size {
                world.crash(host).await;
                world.start(host).await;
            }
            all_serve(4 * RECOVERY_MAX).await;
            world.join(world.add_host(), &world.running()[0]).await;
        });
    }
}

#[test]
fn heartbeat_interval_changes_at_runtime() {
    run(1, async |world| {
        let nodes = cluster(&world, 3).await;
        for interval_ms in [20, 125] {
            let value = SettingValue::HeartbeatMs(interval_ms);
            let change = unconditional(vec![SettingChange::set(None, value)]);
            execute(&nodes[0], Command::ChangeSettings(change)).await;
            let sent = || nodes[0].round_trips().last().unwrap().1.count;
            let before = sent();
            sleep(Duration::from_millis(40 * interval_ms)).await;
            let count = sent() - before;
            assert!((36..=42).contains(&count), "{count}");
        }
    });
}

#[test]
fn losing_and_regaining_a_follower_causes_no_election() {
    for seed in 0..8 {
        run(seed, async |world| {
            let nodes = cluster(&world, 3).await;
            let term = nodes[0].status().leader_state.term;
            world.net.add_round_trip(Duration::from_millis(seed * 40));
            world.crash(2).await;
            sleep(Duration::from_millis(3000 + world.random() % 2000)).await;
            world.start(2).await;
            sleep(Duration::from_secs(5)).await;
            assert_eq!(nodes[0].status().leader_state.term, term, "seed {seed}");
        });
    }
}

#[test]
fn transfer_to_an_unresponsive_follower_keeps_the_leader() {
    run(1, async |world| {
        let nodes = cluster(&world, 3).await;
        let term = nodes[0].status().leader_state.term;
        world.pause(1);
        let transfer = nodes[0].transfer_leader(Some(world.id(1)), soon());
        assert!(transfer.await.is_err());
        write(&nodes[0], "k", "v").await.unwrap();
        assert_eq!(nodes[0].status().leader_state.term, term);
    });
}

/// A follower's read index request counts towards the quorum only if it names the leader's term.
#[test]
fn leader_checks_the_term_in_a_read_index_request() {
    for (term_offset, is_confirmed) in [(0, true), (-1, false), (1, false)] {
        run(1, async |world| {
            let nodes = cluster(&world, 3).await;
            let follower = nodes[1].status();
            isolate(&world, 0);
            let hello = Hello {
                cluster: follower.cluster,
                from: follower.node,
                incarnation: follower.incarnation,
                to: world.id(0),
                class: Class::Control,
                membership: None,
            };
            let (mut ours, theirs) = Duplex::pair();
            nodes[0].accept(&hello, theirs).unwrap();
            let term = (follower.leader_state.term.0 as i8 + term_offset) as u8;
            // Request 1 of kind 5 (read index), whose body names the term.
            let request = Bytes::from(vec![1, 8, 1, 16, 5, 26, 3, 1, 8, term]);
            ours.tx.send(request).await.unwrap();
            let response = timeout(3 * RECOVERY_MAX, ours.rx.recv()).await;
            // Field 2 holds the index; a refusal has field 3 instead.
            let has_index = response.unwrap().unwrap().starts_with(&[1, 8, 1, 18]);
            assert_eq!(has_index, is_confirmed, "term offset {term_offset}");
        });
    }
}
