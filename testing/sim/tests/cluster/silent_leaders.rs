//! Early elections replace a frozen or unreachable leader, and no other.

use hstore_core::settings::SettingValue;

use crate::progress::{cluster, serves};
use crate::support::*;

async fn freeze(world: &World, hosts: &[usize], ms: u64) {
    for host in hosts {
        world.pause(*host);
    }
    sleep(Duration::from_millis(ms)).await;
    for host in hosts {
        world.resume(*host, world.generation(*host));
    }
}

fn early_elections(nodes: &[Node]) -> u64 {
    nodes
        .iter()
        .map(|node| node.health_stats().early_elections)
        .sum()
}

#[test]
fn patient_client_waits_at_most_250_ms_at_the_median() {
    let pause = |seed: u64| {
        run(seed, async |world| {
            let nodes = cluster(&world, if seed % 12 < 8 { 3 } else { 5 }).await;
            assert!(serves(&nodes[1], TIMEOUT).await);
            if seed.is_multiple_of(2) {
                world.pause(0);
            } else {
                isolate(&world, 0);
            }
            let started_at = Instant::now();
            while !serves(&nodes[1], TIMEOUT).await {}
            started_at.elapsed().as_millis()
        })
    };
    let mut pauses: Vec<_> = (0..24).map(pause).collect();
    pauses.sort_unstable();
    assert!(pauses[12] <= 250 && pauses[23] <= 350, "{pauses:?}");
}

#[test]
fn membership_request_does_not_wait_for_a_frozen_leader() {
    run(1, async |world| {
        let nodes = cluster(&world, 3).await;
        world.pause(0);
        let deadline = Instant::now() + Duration::from_secs(3);
        nodes[1].remove_member(world.id(0), deadline).await.unwrap();
    });
}

#[test]
fn replaced_leader_serves_no_stale_read_within_its_lease() {
    run(1, async |world| {
        let nodes = cluster(&world, 3).await;
        isolate(&world, 0);
        while write(&nodes[1], "k", "v").await.is_err() {}
        assert!(nodes[0].status().leader_state.quorum);
        assert!(
            read(&nodes[0], Consistency::Linearizable, Duration::from_secs(2))
                .await
                .is_err()
        );
    });
}

#[test]
fn explicit_timing_of_the_leader_a_needed_voter_or_the_cluster_is_honored() {
    for host in [Some(0), Some(1), None] {
        run(1, async |world| {
            let nodes = cluster(&world, 3).await;
            match host {
                Some(host) => nodes[host].set_adaptive_failover(false),
                None => set(&nodes[0], None, SettingValue::HeartbeatMs(100)).await,
            }
            sleep(Duration::from_secs(1)).await;
            freeze(&world, &[0], 600).await;
            assert_eq!(early_elections(&nodes), 0, "{host:?}");
        });
    }
}

#[test]
fn timeout_follows_growing_delays_and_returns_when_they_end() {
    run(1, async |world| {
        let nodes = cluster(&world, 3).await;
        let timeout = || nodes[1].health_stats().leader_timeout;
        let calm = timeout();
        for step in 0..100 {
            let ms = world.random() % (50 + 5 * step);
            freeze(&world, &[world.random() as usize % 3], ms).await;
            assert!(serves(&nodes[1], TIMEOUT).await);
            sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(early_elections(&nodes), 0);
        assert!(timeout() > 3 * calm);
        sleep(Duration::from_mins(1)).await;
        assert_eq!(timeout(), calm);
    });
}

#[test]
fn leaders_that_keep_stalling_are_replaced_at_most_once_each() {
    run(1, async |world| {
        let nodes = cluster(&world, 3).await;
        for _ in 0..10 {
            freeze(&world, &[world.wait_leader().await], 400).await;
            sleep(Duration::from_secs(1)).await;
        }
        assert!((1..=3).contains(&early_elections(&nodes)));
    });
}

#[test]
fn pause_of_the_whole_host_causes_no_election() {
    for seed in 0..4 {
        run(seed, async |world| {
            let nodes = cluster(&world, 3).await;
            // The followers stop while they wait for their pings, and resume before the leader.
            let followers = async {
                sleep(Duration::from_millis(115)).await;
                freeze(&world, &[1, 2], 300).await;
            };
            tokio::join!(freeze(&world, &[0], 425), followers);
            sleep(Duration::from_secs(1)).await;
            assert_eq!(early_elections(&nodes), 0, "seed {seed}");
        });
    }
}

#[test]
fn pause_of_all_members_beyond_the_election_timeout_keeps_the_leader() {
    for seed in 0..4 {
        run(seed, async |world| {
            let nodes = cluster(&world, 3).await;
            let term = nodes[0].status().leader_state.term;
            tokio::join!(freeze(&world, &[0], 3020), freeze(&world, &[1, 2], 3000));
            sleep(Duration::from_secs(2)).await;
            assert_eq!(nodes[0].status().leader_state.term, term, "seed {seed}");
        });
    }
}

#[test]
fn slow_links_and_one_cut_link_cause_no_early_election() {
    for round_trip_ms in [0, 80, 150, 300] {
        run(round_trip_ms, async |world| {
            let nodes = cluster(&world, 3).await;
            world
                .net
                .add_round_trip(Duration::from_millis(round_trip_ms));
            sleep(Duration::from_secs(5)).await;
            world.net.cut(&world.address(0), &[&world.address(2)]);
            sleep(Duration::from_secs(2)).await;
            assert_eq!(early_elections(&nodes), 0, "{round_trip_ms} ms");
        });
    }
}
